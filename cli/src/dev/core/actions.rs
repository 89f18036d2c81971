//! The events that the supervisor passes to its pure core, and the actions that the core returns.

use std::time::Duration;

/// Identifies a client that waits for a response on the control socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(crate) u64);

/// An input of the core. `part` is an index into the list of components.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Start everything.
    Begin,
    /// The journal nodes have formed a cluster.
    Bootstrapped,
    /// The replay process accepts connections. A Redis server that starts from now on can connect to it at once.
    ReplayListens,
    /// Everything was seen healthy at the same time.
    Healthy,
    /// A process was started.
    Spawned { part: usize, pid: u32 },
    /// A process could not be started.
    NotSpawned { part: usize, why: String },
    /// A process exited. `why` is text for the user.
    Exited { part: usize, why: String },
    /// `dev start`. `dying` means that the process was killed and has not exited yet.
    Start {
        part: usize,
        ticket: Ticket,
        dying: bool,
    },
    /// `dev stop`.
    Stop { part: usize, ticket: Ticket },
    /// Stop all components in order.
    End,
    /// Kill all components at once.
    KillAll,
    /// The replicas have reached the journal's tail.
    ReplicasCaughtUp,
    /// Time passed.
    Tick,
}

/// An output of the core. The supervisor performs the actions in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Start a process.
    Spawn(usize),
    /// Ask a process to exit.
    Terminate(usize),
    /// Kill a process and its forks.
    Kill(usize),
    /// Write cluster.json.
    Publish,
    /// Remove cluster.json.
    Unpublish,
    /// Send [`Event::ReplicasCaughtUp`] once the replicas have caught up.
    WatchReplicas,
    /// Print a message for the user.
    Print(Notice),
    /// Answer the client that holds the ticket.
    Respond(Ticket, Result<String, String>),
    /// Startup has failed.
    GiveUp { part: usize, why: String },
    /// All processes have exited.
    Finished,
}

/// A message for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Notice {
    /// A component was restarted.
    Started { part: usize, pid: u32 },
    /// A component exited unexpectedly.
    Died {
        part: usize,
        pid: u32,
        why: String,
        restart_in: Option<Duration>,
    },
    /// A component stopped on request.
    Ended { part: usize, pid: u32 },
    /// A component did not stop in time, and was killed.
    Killed { part: usize, pid: u32, after: Duration },
    /// A component could not be started.
    NotStarted {
        part: usize,
        why: String,
        restart_in: Option<Duration>,
    },
    /// The wait for the replicas timed out.
    ReplicasBehind,
}

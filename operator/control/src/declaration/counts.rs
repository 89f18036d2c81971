//! Counts the containers and the read replicas of one site or cluster.

use redoubt_workload::Workload;
use std::fmt;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// The containers that can be the master.
    pub(crate) containers: u32,
    pub(crate) read_replicas: u32,
}

impl Counts {
    pub(crate) const ONE_CONTAINER: Counts = Counts {
        containers: 1,
        read_replicas: 0,
    };
    pub(crate) const ONE_READ_REPLICA: Counts = Counts {
        containers: 0,
        read_replicas: 1,
    };

    pub(crate) fn of(workload: &Workload) -> Counts {
        Counts {
            containers: workload.containers,
            read_replicas: workload.read_replicas(),
        }
    }

    pub(crate) fn total(self) -> u32 {
        self.containers + self.read_replicas
    }

    pub(crate) fn has_only_read_replicas(self) -> bool {
        self.containers == 0 && self.read_replicas > 0
    }

    /// Returns the higher number of each kind.
    pub(crate) fn at_least(self, other: Counts) -> Counts {
        Counts {
            containers: self.containers.max(other.containers),
            read_replicas: self.read_replicas.max(other.read_replicas),
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counted = |count: u32, noun: &str| match count {
            1 => format!("1 {noun}"),
            _ => format!("{count} {noun}s"),
        };
        let containers = counted(self.containers, "container");
        let read_replicas = counted(self.read_replicas, "read replica");
        match (self.containers, self.read_replicas) {
            (_, 0) => f.write_str(&containers),
            (0, _) => f.write_str(&read_replicas),
            _ => write!(f, "{containers} and {read_replicas}"),
        }
    }
}

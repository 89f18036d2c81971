//! Runs one seed in this process, and prints its [`Report`].

use crate::cluster::programs::SCRATCH_SERVER;
use crate::cluster::{Cluster, Stage, metadata};
use crate::machine::disk::Disk;
use crate::machine::host::Host;
use crate::machine::{self, clock, network, process, scheduler, trace};
use crate::plan::{Fault, Setup};
use crate::{administrator, check, faults, regions, repairs};
use futures_util::future::join_all;
use redoubt_env::Env;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;
use tracing_subscriber::filter::Targets;

/// The counter of the requests that got a reply.
pub(crate) const ANSWERED: &str = "a request is answered";

/// The result of one seed. It is the last line of the process's output, in JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The message of the failed check. The text before its first colon names the kind of failure.
    pub(crate) failure: Option<String>,
    pub(crate) simulated: Duration,
    pub(crate) events: u64,
    /// A digest of the trace, and of the time and size of every data packet that has arrived.
    pub(crate) digest: String,
    pub(crate) counts: BTreeMap<String, u64>,
}

fn finish(failure: Option<&str>) -> ! {
    let report = Report {
        failure: failure.map(str::to_owned),
        simulated: clock::now(),
        events: scheduler::event_count(),
        digest: format!("{:016x}", trace::digest()),
        counts: machine::counts()
            .into_iter()
            .map(|(path, count)| (path.to_owned(), count))
            .collect(),
    };
    println!("{}", serde_json::to_string(&report).expect("a report is JSON"));
    machine::exit(failure.is_some().into())
}

/// Ends the simulation as failed.
pub(crate) fn fail(message: &str) -> ! {
    finish(Some(message))
}

/// Runs a seed with its plan, and ends the process.
pub(crate) fn run(seed: u64, (setup, faults): (Setup, Vec<Fault>), log: Targets, prints_trace: bool) -> ! {
    // openraft's histograms share 26 MB of tables. Build the tables now, or they would count as the first node's memory.
    drop(base2histogram::Histogram::<()>::new());
    machine::install(seed, SCRATCH_SERVER, metadata::open);
    trace::begin(log, prints_trace);
    std::panic::set_hook(Box::new(|panic| fail(&format!("a program panics: {panic}"))));
    machine::disk::observe_syncs(check::durable::note_sync);
    network::set_latency(setup.latency);
    let (host, disk) = (Host::add(Ipv4Addr::new(10, 0, 1, 1)), Disk::new(setup.sync_time));
    process::start("director", host, &disk, |env, _| {
        Box::pin(direct(env, setup, faults))
    });
    scheduler::run();
    fail("no event is left")
}

async fn direct(env: Env, setup: Setup, faults: Vec<Fault>) -> Result<(), String> {
    tracing::info!("{setup:?}");
    let cluster = Cluster::new(env.clone(), setup);
    check::facts::watch(cluster);
    check::in_time(&env, "the cluster can't be created", cluster.create()).await;
    if cluster.setup.has_administrator {
        administrator::start(cluster, &faults);
    } else if cluster.setup.regions.is_none() {
        cluster.monitor.start(cluster);
        cluster.spawn(check::masters::watch(cluster));
    }
    if cluster.setup.has_wrong_clocks {
        check::clocks::start(cluster);
    }
    if let Some(setup) = cluster.setup.repairs {
        for number in 0..cluster.setup.cells.len() {
            cluster.spawn(repairs::follow_remedies(
                cluster,
                number,
                setup.seed,
                setup.is_administered,
            ));
        }
        // An administrator's base may be committed just after a takeover.
        if !setup.is_administered {
            cluster.spawn(repairs::watch_deposed_masters(cluster));
        }
    }
    if let Some((fault, allowed)) = faults.first().zip(cluster.setup.extras.outage_max) {
        cluster.spawn(check::outage::check(cluster, *fault, allowed));
    }
    if let Some((fault, until)) = faults
        .first()
        .zip(cluster.setup.lasting.and_then(|it| it.calm_until))
    {
        cluster.spawn(check::progress::check_calm(cluster, fault.at, until));
    }
    for fault in faults
        .iter()
        .filter(|fault| check::planned::is_checked(cluster, fault))
    {
        cluster.spawn(check::planned::check_fault(cluster, *fault));
    }
    let (lasting, ending): (Vec<_>, Vec<_>) = faults.into_iter().partition(|fault| fault.outlasts_healing);
    let has_lasting_fault = !lasting.is_empty();
    let inject = |faults: Vec<Fault>| {
        join_all(
            faults
                .into_iter()
                .map(|it| env.spawn(faults::inject(cluster, it))),
        )
    };
    let (_lasting, injections) = (inject(lasting), inject(ending));
    env.sleep(cluster.setup.duration + Duration::from_secs(2)).await;
    if let Some(lasting) = cluster.setup.lasting {
        check::progress::check(cluster, lasting).await;
        check::verdict::lose_nodes_and_cell(cluster, machine::random::Random(lasting.seed)).await;
    }
    if cluster.setup.loses_cell {
        check::verdict::lose_serving_cells(cluster).await;
    }
    tracing::info!("all faults end");
    cluster.stage.send_replace(Stage::Healing);
    let _ntp = env.spawn(faults::run_ntp(&cluster.env));
    check::in_time(&env, "an administrator's command does not finish", injections).await;
    if cluster.setup.repairs.is_some() {
        repairs::wait_for_repairs(cluster).await;
    }
    let verdict = async {
        if has_lasting_fault {
            cluster.wait_for(Stage::Checks).await;
        }
        check::verdict::check_return(cluster).await;
    };
    if cluster.setup.has_administrator {
        administrator::check(cluster).await;
    } else {
        match cluster.setup.regions {
            Some(_) => regions::check::all(cluster).await,
            None => tokio::join!(biased; check::all(cluster), verdict).0,
        }
        for journal in cluster
            .journals
            .get()
            .into_iter()
            .filter(|_| cluster.setup.repairs.is_some())
        {
            repairs::check(cluster, journal).await;
        }
        check::planned::check_last_event(cluster).await;
        check::kept::check(cluster).await;
    }
    for journal in cluster.journals.get() {
        (0..journal.history.lock().answered()).for_each(|_| machine::count(ANSWERED));
    }
    finish(None)
}

//! Compares the throughput of clients that log in with that of anonymous clients.

mod cluster;

pub(super) use cluster::Cluster;

use super::goals::Goals;
use super::lineup::{Lineup, measure};
use super::{Kind, Part, System, TargetsArgs, markdown, median};
use crate::load::{Login, Timing};
use std::collections::BTreeMap;

/// The goal for each way to log in, as a share of the anonymous rate.
pub(super) const SHARE_MIN: f64 = 0.9;
/// This part has more and shorter rounds than the others, because the goal is within the machine's noise.
const ROUNDS_FACTOR: usize = 3;

/// How clients reach a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Plain(Login),
    /// Clients log in as a user, and every link has TLS.
    Tls,
}

/// The first variant is the baseline.
const VARIANTS: [(Access, &str); 5] = [
    (Access::Plain(Login::Anonymous), "anonymous"),
    (Access::Plain(Login::User), "a user"),
    (Access::Plain(Login::Password), "requirepass"),
    (Access::Plain(Login::Database1), "a user on database 1"),
    (Access::Tls, "a user, TLS on every link"),
];

pub(super) async fn run(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let kinds = VARIANTS.map(|(access, _)| Kind::Access(access));
    let mut lineup = Lineup::start(args.rounds.get() * ROUNDS_FACTOR, &kinds, Vec::new()).await;
    let mut table = markdown("load | clients | operations/s | × anonymous");
    for load in args.loads(Part::Logins) {
        let timing = Timing {
            measured: args.seconds / 2,
            ..args.timing(load)
        };
        let round = async |system: &mut System| Ok(measure(system, load, timing).await?.per_second());
        let rates: BTreeMap<Kind, Vec<f64>> = lineup.all_rounds(load, round).await?;
        let mut load_name = load.name();
        for (access, name) in VARIANTS {
            // Each round is compared with the anonymous round just before it, so a slow period affects both.
            let own = &rates[&Kind::Access(access)];
            let shares = own
                .iter()
                .zip(&rates[&kinds[0]])
                .map(|(own, anonymous)| own / anonymous);
            let [rate, share] = [own.clone(), shares.collect()].map(|all| median(all, |n| *n));
            let names = [std::mem::take(&mut load_name), name.to_owned()];
            table.add_row(
                names
                    .into_iter()
                    .chain([format!("{rate:.0}"), format!("{share:.2}")]),
            );
            if !matches!(access, Access::Plain(Login::Anonymous) | Access::Tls) {
                goals
                    .main
                    .at_least(&format!("{}, {name}: × anonymous", load.name()), share, SHARE_MIN);
            }
        }
    }
    println!("Clients that log in:\n\n{table}\n");
    Ok(())
}

//! Compares the throughput of clients that log in with that of anonymous clients, and of clients that greet with that of clients that don't.

mod cluster;

pub(super) use cluster::Cluster;

use super::goals::Goals;
use super::lineup::{Lineup, measure};
use super::{Kind, Part, System, TargetsArgs, markdown, median_of};
use crate::load::{Load, Login, Timing};
use std::collections::BTreeMap;

/// The goal for each way to log in, as a share of the anonymous rate. It is also the goal for a greeting, as a share of the rate without one.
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

/// So many of the first variants are also measured without a greeting.
const GREETING_VARIANTS: usize = 2;

/// The operations per second of one round.
#[derive(Clone, Copy)]
struct Rates {
    greeted: f64,
    ungreeted: Option<f64>,
}

pub(super) async fn run(args: &TargetsArgs, goals: &mut Goals) -> Result<(), String> {
    let variants = match args.only_greeting {
        true => &VARIANTS[..GREETING_VARIANTS],
        false => &VARIANTS,
    };
    let kinds = Vec::from_iter(variants.iter().map(|(access, _)| Kind::Access(*access)));
    let mut lineup = Lineup::start(args.rounds.get() * ROUNDS_FACTOR, &kinds, Vec::new()).await;
    let mut table = markdown("load | clients | operations/s | × anonymous | without a greeting | × without");
    for load in args.loads(Part::Logins) {
        let timing = Timing {
            measured: args.seconds / 2,
            ..args.timing(load)
        };
        let mut rounds = BTreeMap::<Kind, usize>::new();
        let round = async |system: &mut System| {
            // The two measurements take turns to come first, so that their order favours neither.
            let round = rounds.entry(system.kind).or_default();
            *round += 1;
            let compares = kinds[..GREETING_VARIANTS].contains(&system.kind);
            let mut ungreeted = None;
            if compares && round.is_multiple_of(2) {
                ungreeted = Some(rate(system, load, timing, false).await?);
            }
            let greeted = rate(system, load, timing, true).await?;
            if compares && ungreeted.is_none() {
                ungreeted = Some(rate(system, load, timing, false).await?);
            }
            Ok(Rates { greeted, ungreeted })
        };
        let rates: BTreeMap<Kind, Vec<Rates>> = lineup.all_rounds(load, round).await?;
        let mut load_name = load.name();
        for &(access, name) in variants {
            let label = |share: &str| format!("{}, {name}: × {share}", load.name());
            // Each round is compared with the anonymous round just before it, so a slow period affects both.
            let own = &rates[&Kind::Access(access)];
            let pairs = own.iter().zip(&rates[&kinds[0]]);
            let share = median_of(pairs.map(|(own, anonymous)| own.greeted / anonymous.greeted));
            let rate = median_of(own.iter().map(|own| own.greeted));
            let mut row = vec![std::mem::take(&mut load_name), name.to_owned()];
            row.extend([format!("{rate:.0}"), format!("{share:.2}")]);
            if !matches!(access, Access::Plain(Login::Anonymous) | Access::Tls) {
                goals.main.at_least(&label("anonymous"), share, SHARE_MIN);
            }
            if own[0].ungreeted.is_some() {
                let rate = median_of(own.iter().filter_map(|own| own.ungreeted));
                let share = median_of(own.iter().filter_map(|own| Some(own.greeted / own.ungreeted?)));
                row.extend([format!("{rate:.0}"), format!("{share:.2}")]);
                goals
                    .main
                    .at_least(&label("without a greeting"), share, SHARE_MIN);
            }
            table.add_row(row);
        }
    }
    println!("Clients that log in:\n\n{table}\n");
    Ok(())
}

async fn rate(system: &mut System, load: Load, timing: Timing, greets: bool) -> Result<f64, String> {
    system.set_greeting(greets);
    Ok(measure(system, load, timing).await?.per_second())
}

//! Shows how long each step of a single client's SET takes. The benchmark times requests from outside, on systems that have only some of
//! the steps, such as a plain server. It calculates the other steps by subtraction.

use super::latency::SET_OVERHEAD_BYTES;
use super::lineup::measure;
use super::{Kind, Part, System, TargetsArgs, markdown, median_of};
use crate::load::{Load, Test, ms};
use crate::nodes::{Nodes, drive, entry};
use redoubt_tests::free_base;

pub(super) async fn run(args: &TargetsArgs) -> Result<(), String> {
    let mut plain = System::start(Kind::Stock).await;
    let mut redoubt = System::start(Kind::Shared).await;
    let one = Nodes::start(1, free_base()).await;
    let three = Nodes::start(3, free_base()).await;
    let (mut to_one, mut to_three) = (one.writer().await, three.writer().await);
    for set in args.loads(Part::Steps) {
        eprintln!("measuring the steps of {}", set.name());
        let get = Load {
            test: Test::Get,
            ..set
        };
        let (timing, payload) = (args.timing(set), entry(set.bytes + SET_OVERHEAD_BYTES));
        let should_stop = |_, passed| passed >= args.seconds;
        let mut rounds = Vec::new();
        for _ in 0..args.rounds.get() {
            rounds.push([
                ms(&measure(&mut plain, set, timing).await?.sets, 0.5),
                ms(&measure(&mut redoubt, get, timing).await?.gets, 0.5),
                drive(&mut to_one, &payload, 1, should_stop).await.p50_ms,
                drive(&mut to_three, &payload, 1, should_stop).await.p50_ms,
                ms(&measure(&mut redoubt, set, timing).await?.sets, 0.5),
            ]);
        }
        let [server, proxied, alone, quorum, whole] =
            std::array::from_fn(|step| median_of(rounds.iter().map(|round| round[step])));
        let mut table = markdown("step | ms | measured as");
        for (step, ms, method) in [
            ("client and server", server, "a SET on a plain server"),
            (
                "proxy and barrier",
                proxied - server,
                "a GET through Redoubt, less the above",
            ),
            ("leader and its sync", alone, "an append to a journal of one node"),
            (
                "replication",
                quorum - alone,
                "an append to three nodes, less the above",
            ),
            ("capture and release", whole - proxied - quorum, "the rest"),
            ("all", whole, "a SET through Redoubt"),
        ] {
            table.add_row([step, &format!("{ms:.3}"), method]);
        }
        println!("One client's median latency, step by step:\n\n{table}\n");
    }
    Ok(())
}

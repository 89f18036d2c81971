//! Runs the Sentinel clients of other languages through all test steps, with reads from the replica.
//!
//! A program in `tests/clients/` gets both Sentinels' addresses, and a CA file if it must use TLS. It keeps its clients for the whole test.
//! The test sends it lines, and it answers each line with `ok` once it has done the following:
//!
//! | line | the program |
//! |---|---|
//! | `HOST` | increments a counter, which must never decrease, and finds the master at this host if its library reports the host |
//! | `HOST replica` | also reads the new value from a replica |
//! | `down` | finds that the master is down, if its library reports that |

use super::TIMEOUT;
use super::resp_client::RespClient;
use super::site::{HOSTS, STEPS, Site, Step};
use redoubt_tests::ClientProgram;

/// `make sentinel-clients` names other programs in `SENTINEL_CLIENTS`.
const PROGRAMS: &str =
    "sentinel_redis_py.py sentinel_ioredis.cjs sentinel_ioredis.cjs,tls sentinel_node_redis.cjs";

/// Takes about 20 s, because it waits for two takeovers and for a master that is down.
#[tokio::test]
async fn client_libraries_follow_the_master_and_the_replica() {
    let mut site = Site::start(|_| String::new()).await;
    site.step(Step::Start).await;
    let mut sentinel = RespClient::connect(HOSTS[0], site.plain.sentinel).await;
    sentinel.ask_until("INFO sentinel", "slaves=1").await;

    let programs = std::env::var("SENTINEL_CLIENTS").unwrap_or(PROGRAMS.to_owned());
    let start = |program: &str| {
        let (name, port, ca) = match program.strip_suffix(",tls") {
            Some(name) => (name, site.tls.sentinel, Some(site.authority.ca())),
            None => (program, site.plain.sentinel, None),
        };
        // List first the Sentinel that the test will kill.
        let [second, first] = HOSTS.map(|host| format!("{host}:{port}"));
        let args: Vec<&str> = [&*first, &*second].into_iter().chain(ca.as_deref()).collect();
        ClientProgram::start(name, &args)
    };
    let mut clients: Vec<_> = programs.split(' ').map(start).collect();
    for step in STEPS {
        println!("--- {step:?}");
        if step != Step::Start {
            site.step(step).await;
        }
        let line = match step {
            Step::Start | Step::ReturningCell => format!("{} replica", HOSTS[0]),
            Step::Handover => format!("{} replica", HOSTS[1]),
            Step::KilledCell | Step::ReturningMaster => HOSTS[0].to_owned(),
            Step::AllServersDead => {
                sentinel.ask_until("INFO sentinel", "status=odown").await;
                "down".to_owned()
            }
        };
        for client in &mut clients {
            client.input(&line).await;
        }
        for client in &mut clients {
            client.wait_for_line("ok", TIMEOUT).await;
        }
    }
}

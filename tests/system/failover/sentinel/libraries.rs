//! Runs the Sentinel clients of other languages through all test steps, with reads from the replica.
//!
//! A program in `tests/clients/` gets both Sentinels' addresses, and a CA file if it must use TLS. The program keeps its clients for the
//! whole test. The test sends lines to the program. The program answers each line with `ok` once it has done the following:
//!
//! | line | what the program does |
//! |---|---|
//! | `HOST` | It increments a counter, which must never decrease. If its library reports the master's host, it checks that this host is `HOST`. |
//! | `HOST replica` | It does the same, and also reads the new value from a replica. |
//! | `down` | If its library can report that the master is down, it checks that the library does so. |

use super::TIMEOUT;
use super::resp_client::RespClient;
use super::site::{HOSTS, STEPS, Site, Step};
use redoubt_tests::ClientProgram;

/// The programs that run by default. `make sentinel-clients` selects other programs with the variable `SENTINEL_CLIENTS`.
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
        // The Sentinel that the test will kill comes first in the arguments.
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

//! A survey has a code for each node that gives no status.

use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Conn, Listener, Net};
use redoubt_types::{JournalName, Unavailable};
use std::io;
use std::sync::Arc;

const UNRESOLVED: &str = "unresolved:1";

/// A network in which the port of an address is the error number of its connection. The look-up of [`UNRESOLVED`] never ends.
struct FailingNet;

impl Net for FailingNet {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
        Box::pin(async move {
            if address == UNRESOLVED {
                std::future::pending::<()>().await;
            }
            let (_, port) = address.split_once(':').unwrap();
            Err(io::Error::from_raw_os_error(port.parse().unwrap()))
        })
    }

    fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(std::future::pending())
    }

    fn lacks_address(&self, address: &str) -> bool {
        address == UNRESOLVED
    }
}

#[tokio::test]
async fn a_fault_of_the_callers_host_is_not_taken_for_a_stopped_node() {
    let expected = [
        ("econnrefused:111", Unavailable::Other),
        ("eaddrnotavail:99", Unavailable::OutOfPorts),
        ("emfile:24", Unavailable::OutOfFiles),
        ("enfile:23", Unavailable::OutOfFiles),
        (UNRESOLVED, Unavailable::NoAddress),
    ];
    let config = ClientConfig {
        endpoints: expected.map(|(endpoint, _)| endpoint.to_owned()).to_vec(),
        journal: JournalName::default(),
        cluster: None,
    };
    let client = Client::new(Env::real().with_net(Arc::new(FailingNet)), config);
    let survey = client.survey(&JournalName::default()).await;
    for (endpoint, code) in expected {
        assert_eq!(survey.unavailable.get(endpoint), Some(&code), "{survey:?}");
    }
}

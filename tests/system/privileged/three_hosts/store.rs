//! Runs a stand-in for S3, with the bucket `archive`, at a port of a machine.
//!
//! The store itself runs outside the machines. A Unix socket carries the connections out of the machine's network namespace.

use crate::privileged::packages::SOON;
use crate::privileged::packages::machine::Machine;
use redoubt_tests::ClientProgram;
use tokio::net::{TcpStream, UnixListener};
use tokio::sync::oneshot;

/// Dropping the handle stops the store.
pub(super) struct Store {
    _program: ClientProgram,
    _stop_relay: oneshot::Sender<()>,
}

impl Store {
    /// `address` is one of the machine's addresses, with a port.
    pub(super) async fn start(machine: &Machine, address: &str) -> Store {
        let mut program = ClientProgram::start("s3.py", &[]);
        let mut printed = program.wait_for_line("serving", SOON).await;
        let port: u16 = printed.pop().unwrap().parse().unwrap();
        // Use a separate runtime, since the test's thread blocks while a command runs.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
            .unwrap();
        {
            let _entered = runtime.enter();
            let listener = UnixListener::bind(machine.path("/run/store")).unwrap();
            runtime.spawn(relay(listener, port));
        }
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        machine.run(&format!(
            "systemd-run --socket-property=ListenStream={address} /lib/systemd/systemd-socket-proxyd /run/store"
        ));
        Store {
            _program: program,
            _stop_relay: stop,
        }
    }
}

async fn relay(listener: UnixListener, port: u16) {
    while let Ok((mut host, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut store = TcpStream::connect(("127.0.0.1", port)).await?;
            tokio::io::copy_bidirectional(&mut host, &mut store).await
        });
    }
}

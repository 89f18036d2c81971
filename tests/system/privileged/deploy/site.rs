//! Sets up the prerequisites of docs/setup/deploy.md: five clean hosts on one network, SSH, two packages and an object store.
//!
//! The bridge is in the first host's network namespace. No host has a route to anywhere else.

use crate::privileged::packages::machine::{Machine, System};
use crate::privileged::packages::page::Block;
use crate::privileged::packages::{SOON, build_package, run_command};
use redoubt_tests::{ClientProgram, eventually};
use serde_json::Value;
use std::process::Command;
use tokio::net::{TcpStream, UnixListener};
use tokio::sync::oneshot;

/// The hosts in the order of their addresses, from 10.0.0.1 on.
pub(super) const HOSTS: [&str; 5] = ["a", "b", "journal-1", "journal-2", "journal-3"];
pub(super) const CELLS: &[&str] = HOSTS.split_at(2).0;
pub(super) const NODES: &[&str] = HOSTS.split_at(2).1;
/// Where each cell finds the object store.
pub(super) const STORE: &str = "127.0.0.1:9000";

/// Repacks the package with a higher version and a changed sample configuration. The change makes dpkg ask what to do with a configuration
/// file that the user has edited.
const BUILD_NEWER_PACKAGE: &str = r"
dpkg-deb --raw-extract redoubt_*.deb unpacked
sed -i 's/^Version: .*/&+next/' unpacked/DEBIAN/control
echo '# A new line.' >> unpacked/etc/redoubt/redoubt.toml
mkdir new
dpkg-deb -Znone --build unpacked new
rm -r unpacked
";

/// Makes a key for root, and prints it. All hosts have the same host key.
const SSH_KEY: &str = r#"
ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
echo "10.0.0.* $(cat /etc/ssh/ssh_host_ed25519_key.pub)" > .ssh/known_hosts
cat .ssh/id_ed25519.pub
"#;

pub(super) struct Site([Machine; 5]);

/// Runs `ip` in a machine's network namespace, once for each line of arguments.
fn ip(machine: &Machine, lines: &[&str]) {
    let pid = machine.pid().to_string();
    for line in lines {
        run_command(
            Command::new("nsenter")
                .args(["--target", &pid, "--net", "ip"])
                .args(line.split(' ')),
        );
    }
}

impl Site {
    pub(super) fn boot() -> Site {
        let system = System::unpack();
        build_package(&system, "deb");
        run_command(
            Command::new("sh")
                .args(["-ec", BUILD_NEWER_PACKAGE])
                .current_dir(system.path("/root")),
        );
        let machines = HOSTS.map(|_| Machine::boot(&system));
        let [first, others @ ..] = &machines;
        let key = first.run(SSH_KEY);
        ip(
            first,
            &[
                "link add lan address 02:00:00:00:00:01 up type bridge",
                "address add 10.0.0.1/24 dev lan",
            ],
        );
        for (machine, n) in others.iter().zip(2..) {
            let cable = format!(
                "link add to{n} master lan up type veth peer name lan netns {}",
                machine.pid()
            );
            ip(first, &[&cable]);
            ip(
                machine,
                &[&format!("address add 10.0.0.{n}/24 dev lan"), "link set lan up"],
            );
            machine.run(&format!("mkdir -p .ssh && echo '{key}' > .ssh/authorized_keys"));
        }
        Site(machines)
    }

    pub(super) fn host(&self, name: &str) -> &Machine {
        &self.0[HOSTS.iter().position(|host| *host == name).unwrap()]
    }

    /// Runs a block of commands from docs/setup/deploy.md. The block's first line names the hosts to run it on. Returns the output of all
    /// these hosts.
    pub(super) fn run_block(&self, block: &Block) -> String {
        let hosts: &[&str] = match block.text.lines().next().unwrap() {
            "# On every host" => &HOSTS,
            "# On every journal node" => NODES,
            "# On both cells" => CELLS,
            "# On a" => &["a"],
            other => panic!("{other:?} names no hosts"),
        };
        hosts.iter().map(|name| block.run(self.host(name))).collect()
    }

    /// Runs a `redoubt` command in the administrator's shell until its JSON output satisfies `condition`.
    pub(super) async fn wait_for_output(
        &self,
        command: &str,
        description: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let line = format!(". ~/.exported; redoubt {command} --output json");
        eventually(description, SOON, || async {
            let printed = self.host("a").try_run(&line).1;
            serde_json::from_str(&printed)
                .ok()
                .filter(&condition)
                .ok_or(printed)
        })
        .await
    }

    /// Starts a stand-in for S3 with the bucket `archive`. Each cell reaches the store at the cell's own loopback address, from which a
    /// Unix socket relays the connections. The store runs until the caller drops the result.
    pub(super) async fn object_store(&self) -> (ClientProgram, oneshot::Sender<()>) {
        let mut s3 = ClientProgram::start("s3.py", &[]);
        let port: u16 = s3
            .wait_for_line("serving", SOON)
            .await
            .pop()
            .unwrap()
            .parse()
            .unwrap();
        // Use a separate runtime, since the test's thread blocks while a command runs.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()
            .unwrap();
        for cell in CELLS.iter().map(|name| self.host(name)) {
            let _entered = runtime.enter();
            runtime.spawn(relay(UnixListener::bind(cell.path("/run/store")).unwrap(), port));
            cell.run(&format!("systemd-run --socket-property=ListenStream={STORE} /lib/systemd/systemd-socket-proxyd /run/store"));
        }
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        (s3, stop)
    }
}

async fn relay(listener: UnixListener, port: u16) {
    while let Ok((mut cell, _)) = listener.accept().await {
        tokio::spawn(async move {
            let mut store = TcpStream::connect(("127.0.0.1", port)).await?;
            tokio::io::copy_bidirectional(&mut cell, &mut store).await
        });
    }
}

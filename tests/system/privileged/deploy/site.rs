//! Sets up the prerequisites of the steps by hand in docs/setup/deploy.md: five clean hosts on one network, SSH and two packages.

use super::lan;
use crate::privileged::packages::machine::{Machine, System};
use crate::privileged::packages::page::Block;
use crate::privileged::packages::{build_package, run_command};
use std::process::Command;

/// The hosts in the order of their addresses, from 10.0.0.1 on.
pub(super) const HOSTS: [&str; 5] = ["a", "b", "journal-1", "journal-2", "journal-3"];
const CELLS: &[&str] = HOSTS.split_at(2).0;
pub(super) const NODES: &[&str] = HOSTS.split_at(2).1;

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

/// The first host has the network's bridge.
pub(super) struct Site([Machine; 5]);

impl Site {
    pub(super) fn boot() -> Site {
        let system = System::unpack();
        build_package(&system, "deb");
        run_command(
            Command::new("sh")
                .args(["-ec", BUILD_NEWER_PACKAGE])
                .current_dir(system.path("/root")),
        );
        lan::allow_ssh(&system);
        let mut machines = HOSTS.map(|_| Machine::new(&system));
        let [first, others @ ..] = &mut machines;
        first.power_on(|first| lan::add_bridge(first, 1));
        for (machine, number) in others.iter_mut().zip(2..) {
            machine.power_on(|machine| lan::plug_in(first, machine, number));
        }
        machines.iter().for_each(Machine::wait_until_up);
        Site(machines)
    }

    pub(super) fn host(&self, name: &str) -> &Machine {
        &self.0[HOSTS.iter().position(|host| *host == name).unwrap()]
    }

    /// Runs a block of commands from docs/setup/deploy.md. The block's first line names the hosts to run it on. Returns the output of all
    /// these hosts.
    pub(super) fn run_block(&self, block: &Block) -> String {
        let hosts: &[&str] = match block.place() {
            "every host" => &HOSTS,
            "every journal node" => NODES,
            "both cells" => CELLS,
            "a" => &["a"],
            other => panic!("{other:?} names no hosts"),
        };
        hosts.iter().map(|name| block.run(self.host(name))).collect()
    }
}

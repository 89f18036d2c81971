//! Connects machines to one network, with SSH between them. The machine with the number N has the address 10.0.0.N.
//!
//! The bridge is in one machine's network namespace. No machine has a route to anywhere else.

use crate::privileged::packages::machine::{Machine, System};
use crate::privileged::packages::run_command;
use std::process::Command;

/// Lets root log in from any machine to any other. All machines have the same host key.
const SSH_KEYS: &str = r#"
mkdir -p root/.ssh
chroot . ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
cp root/.ssh/id_ed25519.pub root/.ssh/authorized_keys
echo "* $(cat etc/ssh/ssh_host_ed25519_key.pub)" > root/.ssh/known_hosts
"#;

/// Call this before the system's first machine boots.
pub(crate) fn allow_ssh(system: &System) {
    // ssh-keygen opens /dev/null. Each machine mounts its own /dev over this file.
    std::fs::write(system.path("/dev/null"), "").unwrap();
    run_command(
        Command::new("sh")
            .args(["-ec", SSH_KEYS])
            .current_dir(system.path("/")),
    );
}

/// Runs `ip` in a machine's network namespace.
pub(crate) fn ip(machine: &Machine, arguments: &str) {
    run_command(
        Command::new("nsenter")
            .args(["--target", &machine.pid().to_string(), "--net", "ip"])
            .args(arguments.split(' ')),
    );
}

/// A machine keeps its hardware address across a boot, so the others' neighbour caches stay valid.
fn hardware_address(number: u8) -> String {
    format!("02:00:00:00:00:{number:02x}")
}

/// Creates the network in `hub`, and gives that machine its address.
pub(crate) fn add_bridge(hub: &Machine, number: u8) {
    let address = hardware_address(number);
    ip(hub, &format!("link add lan address {address} up type bridge"));
    ip(hub, &format!("address add 10.0.0.{number}/24 dev lan"));
}

pub(crate) fn plug_in(hub: &Machine, machine: &Machine, number: u8) {
    let peer = format!(
        "name lan address {} netns {}",
        hardware_address(number),
        machine.pid()
    );
    ip(
        hub,
        &format!("link add to{number} master lan up type veth peer {peer}"),
    );
    ip(machine, &format!("address add 10.0.0.{number}/24 dev lan"));
    ip(machine, "link set lan up");
}

/// From now on the machine is silent. Its peers don't learn that its connections end.
pub(crate) fn unplug(hub: &Machine, number: u8) {
    ip(hub, &format!("link delete to{number}"));
}

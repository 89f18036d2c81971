//! Checks that the ports are free, and finds the process that holds a port.

use super::layout::ComponentSpec;
use super::proc;
use crate::failure::Failure;
use crate::small_files;
use redoubt_env::Env;
use redoubt_env::files::Files;
use std::io;
use std::path::Path;

/// State of a listening socket in /proc/net/tcp.
const LISTEN: &str = "0A";

/// Checks that every component's ports are free.
///
/// # Errors
/// When a port can't be bound. The error names the port and, if possible, the process that holds it.
pub(crate) async fn check_free(env: &Env, parts: &[ComponentSpec]) -> Result<(), Failure> {
    for part in parts {
        for port in part.ports() {
            check_one(env, &part.name, port).await?;
        }
    }
    Ok(())
}

async fn check_one(env: &Env, name: &str, port: u16) -> Result<(), Failure> {
    let address = format!("127.0.0.1:{port}");
    // The listener is closed at once. No client knows the port yet, so none connects.
    match env.net().listen(&address).await {
        Ok(_) => Ok(()),
        Err(e) if e.kind() == io::ErrorKind::AddrInUse => {
            let holder = holder(env.files().as_ref(), port);
            let holder = holder.unwrap_or_else(|| "an unknown process".to_owned());
            Err(Failure::failed(format!(
                "port {port}, which {name} needs, is taken by {holder}: stop that process, or choose other ports with --port-base (and another \
                 --dir)"
            )))
        }
        Err(e) => Err(Failure::io(format_args!("listen on {address} for {name}"), &e)),
    }
}

/// Returns a warning if a port lies in the system's ephemeral range. An outgoing connection could take that port while the component is
/// down.
pub(crate) fn ephemeral_range_warning(files: &dyn Files, parts: &[ComponentSpec]) -> Option<String> {
    let range = small_files::read_text(files, Path::new("/proc/sys/net/ipv4/ip_local_port_range")).ok()?;
    let mut ends = range.split_ascii_whitespace().map(str::parse::<u16>);
    let (first, last) = (ends.next()?.ok()?, ends.next()?.ok()?);
    let part = parts.iter().find(|p| (first..=last).contains(&p.port))?;
    Some(format!(
        "port {} of {} is in the range for outgoing connections ({first} to {last}), so a restarted component may find its port \
         taken: a --port-base below {} is safer",
        part.port,
        part.name,
        first.saturating_sub(301)
    ))
}

/// Returns the process that listens on `port`, as `process PID (COMMAND LINE)`.
fn holder(files: &dyn Files, port: u16) -> Option<String> {
    let socket = ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let content = small_files::read_text(files, Path::new(table)).ok()?;
        listening_inode(&content, port)
    })?;
    let link = format!("socket:[{socket}]");
    let mut pids = proc::pids(files).into_iter();
    let pid = pids.find(|pid| proc::has_open(files, *pid, &link))?;
    let command: String = proc::arguments(files, pid).join(" ").chars().take(120).collect();
    Some(format!("process {pid} ({command})"))
}

/// Finds the inode of the socket that listens on `port` in the text of /proc/net/tcp. Field 2 is the local address as hexadecimal
/// `IP:PORT`, field 4 is the state, and field 10 is the inode.
fn listening_inode(table: &str, port: u16) -> Option<u64> {
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<_> = line.split_ascii_whitespace().collect();
        let (_, local_port) = fields.get(1)?.rsplit_once(':')?;
        let is_match = u16::from_str_radix(local_port, 16).ok()? == port && *fields.get(3)? == LISTEN;
        fields.get(9).filter(|_| is_match)?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::ComponentKind;

    #[test]
    fn a_listening_socket_is_found_by_its_port() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
            0: 0100007F:1B58 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        0 11 1 0\n\
            1: 0100007F:1B58 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 22 1 0\n";
        assert_eq!(listening_inode(table, 7000), Some(22));
        assert_eq!(listening_inode(table, 7001), None);
    }

    #[tokio::test]
    async fn the_error_for_a_taken_port_names_its_process() {
        let env = Env::real();
        let listener = env.net().listen("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().rsplit_once(':').unwrap().1.parse().unwrap();
        let part = ComponentSpec {
            region: 0,
            name: "proxy-1".into(),
            kind: ComponentKind::Proxy,
            port,
            metrics_port: None,
            bus_port: None,
            cell: None,
            is_read_replica: false,
            journal: redoubt_types::JournalName::default(),
        };
        let refusal = check_free(&env, std::slice::from_ref(&part))
            .await
            .unwrap_err()
            .to_string();
        assert!(
            refusal.contains(&format!("port {port}, which proxy-1 needs")),
            "{refusal}"
        );
        assert!(
            refusal.contains(&format!("process {} (", std::process::id())),
            "{refusal}"
        );
        drop(listener);
        check_free(&env, &[part]).await.unwrap();
    }
}

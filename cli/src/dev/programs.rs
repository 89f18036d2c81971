//! Finds the programs of a cluster and builds their command lines.

use super::layout::{ComponentSpec, endpoints};
use super::paths::Paths;
use crate::args::ComponentKind;
use crate::failure::Failure;
use redoubt_config::cell::{Cell, Description};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The oldest supported major version of redis-server.
const REDIS_MAJOR_MIN: u32 = 7;

/// The paths of the programs.
#[derive(Clone, Debug)]
pub(crate) struct Programs {
    journal: PathBuf,
    proxy: PathBuf,
    replay: PathBuf,
    server: PathBuf,
    /// Extra arguments for all components of a kind.
    extra_args: Vec<(ComponentKind, OsString)>,
}

/// One program with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CommandLine {
    pub(crate) program: PathBuf,
    pub(crate) args: Vec<OsString>,
}

impl Programs {
    /// Finds Redoubt's programs next to the running one, and a supported redis-server.
    ///
    /// # Errors
    /// When a program is missing or too old. The error says what to do.
    pub(crate) async fn find(
        server: Option<&Path>,
        extra_args: Vec<(ComponentKind, OsString)>,
    ) -> Result<Programs, Failure> {
        let current_exe =
            std::env::current_exe().map_err(|e| Failure::io("find the path of this program", &e))?;
        let program_dir = current_exe.parent().unwrap_or(Path::new("/"));
        let find_program = |name: &str| {
            let path = program_dir.join(name);
            if path.is_file() {
                return Ok(path);
            }
            Err(Failure::failed(format!(
                "{name} is not in {}: build all programs with `cargo build --release --workspace`",
                program_dir.display()
            )))
        };
        let server = match server {
            // Servers start in their own directories, so the path must be absolute. A bare name is looked up on the PATH.
            Some(path) if path.components().count() > 1 => std::path::absolute(path)
                .map_err(Failure::at("find", path))?,
            Some(path) => path.to_owned(),
            None => on_path("redis-server").ok_or_else(|| {
                Failure::failed(
                    "redis-server is not on the PATH: install it (Debian, Ubuntu: `apt-get install redis-server`), \
                     or name one with --redis-server",
                )
            })?,
        };
        check_server(&server).await?;
        Ok(Programs {
            journal: find_program("redoubt-journal")?,
            proxy: find_program("redoubt-proxy")?,
            replay: find_program("redoubt-replay")?,
            server,
            extra_args,
        })
    }

    /// Adds arguments for all components of a kind. They precede the user's arguments.
    pub(crate) fn add_args(&mut self, kind: ComponentKind, args: Vec<OsString>) {
        let args = args.into_iter().map(|arg| (kind, arg));
        self.extra_args.splice(0..0, args);
    }

    /// Returns the command line that starts `part`.
    pub(crate) fn command_line(
        &self,
        part: &ComponentSpec,
        all: &[ComponentSpec],
        paths: &Paths,
    ) -> CommandLine {
        let journal = endpoints(all, part.region).join(",");
        let redoubt_args = |flags: &[(&str, String)]| {
            let mut pairs = vec![("name", part.name.clone())];
            // The cell's description has the replay's address.
            pairs.extend((part.kind != ComponentKind::Replay).then(|| ("listen", part.address())));
            pairs.extend(part.metrics_address().map(|at| ("metrics", at)));
            pairs.extend((part.kind != ComponentKind::Journal).then(|| ("endpoints", journal.clone())));
            let words = pairs
                .iter()
                .chain(flags)
                .flat_map(|(key, value)| [format!("--{key}"), value.clone()]);
            words.map(OsString::from).collect::<Vec<_>>()
        };
        let cell = describe_cell(part, all);
        let (program, mut args) = match part.kind {
            ComponentKind::Journal => {
                let mut args = redoubt_args(&[]);
                args.extend(["--dir".into(), paths.data(&part.name).into()]);
                let remote = endpoints(all, 1 - part.region);
                args.extend(
                    (!remote.is_empty()).then(|| format!("--remote-endpoints={}", remote.join(",")).into()),
                );
                (&self.journal, args)
            }
            ComponentKind::Replay => {
                let mut args = redoubt_args(&cell.replay);
                args.extend(["--redis-server".into(), self.server.clone().into()]);
                args.extend(["--compact-dir".into(), paths.component(&part.name).into()]);
                (&self.replay, args)
            }
            ComponentKind::Proxy => {
                let mut args = redoubt_args(&cell.proxy);
                if part.bus_port.is_none() && part.has_other_cells(all) {
                    args.extend(["--sentinel".into(), part.sentinel_address().into()]);
                    args.extend(["--stale-reads".into(), part.stale_reads_address().into()]);
                }
                (&self.proxy, args)
            }
            ComponentKind::Front => (&self.proxy, [vec!["--front".into()], redoubt_args(&[])].concat()),
            ComponentKind::Master | ComponentKind::Replica => (&self.server, server_args(part, &cell, paths)),
        };
        if !part.kind.is_server() && !part.journal.is_default() {
            args.extend(["--journal".into(), part.journal.as_str().into()]);
        }
        let extra = self.extra_args.iter().filter(|(kind, _)| *kind == part.kind);
        let extra = Vec::from_iter(extra.map(|(_, arg)| arg.clone()));
        // A program refuses a flag that is given twice.
        let flag_of = |arg: &OsString| arg.to_string_lossy().split('=').next().map(str::to_owned);
        let own = read_replica_args(part).iter().map(OsString::from);
        args.extend(own.filter(|arg| extra.iter().all(|given| flag_of(given) != flag_of(arg))));
        args.extend(extra);
        let program = program.clone();
        CommandLine { program, args }
    }
}

/// Describes the cell of `part`. A plain replica takes the place of the cell's server. Paths are left out, because they may not be UTF-8.
fn describe_cell(part: &ComponentSpec, all: &[ComponentSpec]) -> Description {
    let in_cell = |kind: ComponentKind| all.iter().find(|p| p.kind == kind && p.cell == part.cell);
    let server = Some(part)
        .filter(|part| part.kind.is_server())
        .or(in_cell(ComponentKind::Master));
    let port = |part: Option<&ComponentSpec>| part.map_or(0, |part| part.port.into());
    let bus_port = |part: Option<&ComponentSpec>| part?.bus_port.map(u32::from);
    let mut cell = Cell::new("127.0.0.1", port(server), port(in_cell(ComponentKind::Replay)));
    cell.shard_buses = bus_port(in_cell(ComponentKind::Proxy)).zip(bus_port(server));
    cell.describe()
}

/// Returns the arguments that only the programs of a read replica get.
fn read_replica_args(part: &ComponentSpec) -> &'static [&'static str] {
    match part.kind {
        _ if !part.is_read_replica => &[],
        ComponentKind::Proxy if part.bus_port.is_some() => &["--takeover=never"],
        ComponentKind::Proxy => &["--takeover=never", "--stale-reads-max-ms=0"],
        ComponentKind::Replay => &["--follow-leader"],
        _ => &[],
    }
}

/// Returns a server's arguments. All settings are on the command line, so CONFIG REWRITE has no file in which to save a promotion to
/// master. A server therefore always boots as a replica of its cell's `redoubt-replay`.
///
/// The settings for saving RDB files keep Redis' defaults.
fn server_args(part: &ComponentSpec, cell: &Description, paths: &Paths) -> Vec<OsString> {
    let lines = cell
        .server_defaults
        .iter()
        .chain(&cell.server)
        .map(String::as_str);
    let mut args = Vec::new();
    for line in lines.chain(["enable-debug-command local", "daemonize no"]) {
        args.extend(format!("--{line}").split(' ').map(OsString::from));
    }
    args.extend(["--dir".into(), paths.component(&part.name).into()]);
    args.extend(["--logfile".into(), paths.log(part).into()]);
    args
}

/// Returns the first file called `name` in the directories of the PATH.
fn on_path(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
}

/// Checks that the server's version is supported.
async fn check_server(server: &Path) -> Result<(), Failure> {
    let output = tokio::process::Command::new(server)
        .arg("--version")
        .kill_on_drop(true)
        .output()
        .await;
    let output = output.map_err(|e| Failure::io(format_args!("run {} --version", server.display()), &e))?;
    let text = String::from_utf8_lossy(&output.stdout);
    match redis_version(&text) {
        Some((major, _)) if major < REDIS_MAJOR_MIN => Err(Failure::failed(format!(
            "{} is too old ({}): Redoubt needs Redis {REDIS_MAJOR_MIN}.0 or later, because older versions replicate relative expiry \
             times. Name a newer one with --redis-server",
            server.display(),
            text.trim()
        ))),
        Some(_) => Ok(()),
        None => Err(Failure::failed(format!(
            "{} is not a redis-server: its --version printed {:?}",
            server.display(),
            text.trim().chars().take(200).collect::<String>()
        ))),
    }
}

/// Parses the major and minor version from `Redis server v=7.0.15 sha=…` (Valkey prints `Valkey server v=…`).
fn redis_version(text: &str) -> Option<(u32, u32)> {
    let version = text
        .split_ascii_whitespace()
        .find_map(|word| word.strip_prefix("v="))?;
    let mut numbers = version.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::super::layout::Layout;
    use super::*;

    fn line(call: &CommandLine) -> String {
        call.args.join(std::ffi::OsStr::new(" ")).into_string().unwrap()
    }

    fn calls() -> Vec<String> {
        calls_of(Layout::new(7000, 3, 1, 1).unwrap(), "--verbose")
    }

    fn calls_of(layout: Layout, proxy_arg: &str) -> Vec<String> {
        let programs = Programs {
            journal: "/b/redoubt-journal".into(),
            proxy: "/b/redoubt-proxy".into(),
            replay: "/b/redoubt-replay".into(),
            server: "/usr/bin/redis-server".into(),
            extra_args: vec![(ComponentKind::Proxy, proxy_arg.into())],
        };
        let parts = layout.parts();
        let paths = Paths::new("/d".into());
        parts
            .iter()
            .map(|p| line(&programs.command_line(p, &parts, &paths)))
            .collect()
    }

    #[test]
    fn programs_are_called_with_the_agreed_flags() {
        let calls = calls();
        let nodes = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
        assert_eq!(
            calls[0],
            "--name journal-1 --listen 127.0.0.1:7101 --metrics 127.0.0.1:7111 --dir /d/journal-1/data"
        );
        assert_eq!(
            calls[5],
            format!(
                "--name proxy-1 --listen 127.0.0.1:7000 --metrics 127.0.0.1:7001 --endpoints {nodes} \
                 --upstream 127.0.0.1:7201 --replay 127.0.0.1:7301 --verbose"
            )
        );
        assert_eq!(
            calls[6],
            format!(
                "--name replay-1 --metrics 127.0.0.1:7002 --endpoints {nodes} --listen 127.0.0.1:7301 \
                 --redis-server /usr/bin/redis-server --compact-dir /d/replay-1"
            )
        );
    }

    #[test]
    fn a_read_replica_gets_its_flags_unless_the_user_gives_them() {
        let layout = Layout::new(7000, 1, 0, 1).unwrap().with_read_replicas(1).unwrap();
        let calls = calls_of(layout, "--verbose");
        assert!(calls[2].ends_with(":7004 --verbose"), "{calls:?}");
        let flags = "--stale-reads 127.0.0.1:7014 --takeover=never --stale-reads-max-ms=0 --verbose";
        assert!(calls[5].ends_with(flags), "{calls:?}");
        assert!(calls[6].ends_with("--follow-leader"), "{calls:?}");
        let calls = calls_of(layout, "--stale-reads-max-ms=50");
        assert!(calls[5].ends_with("=never --stale-reads-max-ms=50"), "{calls:?}");
        let calls = calls_of(layout.with_shards(1).unwrap(), "--verbose");
        assert!(calls[5].ends_with("--takeover=never --verbose"), "{calls:?}");
    }

    #[test]
    fn servers_boot_as_replicas_with_default_saves_and_no_aof() {
        let calls = calls();
        for (at, name, port) in [(3, "master-1", 7201), (4, "replica-1", 7211)] {
            assert_eq!(
                calls[at],
                format!(
                    "--repl-diskless-sync-delay 0 --repl-diskless-load on-empty-db --crash-memcheck-enabled no --port {port} --bind 127.0.0.1 \
                     --replicaof 127.0.0.1 7301 --appendonly no --propagation-error-behavior panic-on-replicas \
                     --enable-debug-command local --daemonize no --dir /d/{name} --logfile /d/{name}/redis.log"
                )
            );
        }
    }

    #[test]
    fn versions_of_redis_and_valkey_are_understood() {
        assert_eq!(
            redis_version("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc"),
            Some((7, 0))
        );
        assert_eq!(redis_version("Valkey server v=8.1.0 sha=0"), Some((8, 1)));
        assert_eq!(redis_version("bash 5.2"), None);
    }
}

//! `redoubt dev up`: the steps before the first component starts.
//!
//! The order matters:
//! 1. Find the programs, before anything is changed.
//! 2. Lock DIR, before anything in it is read.
//! 3. Remove cluster.json, before the processes that it lists are stopped.
//! 4. Stop the processes that a killed supervisor left, because they hold the ports.
//! 5. Check the ports.

use super::control::{self, Control};
use super::layout::{JOURNALS, Layout, PORT_BASE, Shape, endpoints};
use super::output::DevOutput;
use super::paths::Paths;
use super::programs::Programs;
use super::signals::Signals;
use super::supervisor::{Setup, Supervisor};
use super::{orphans, ports};
use crate::args::{ComponentKind, Health, Ui, Up};
use crate::certs;
use crate::certs::CertificateRole::{Front, Plain};
use crate::failure::Failure;
use crate::output;
use crate::small_files;
use crate::ui;
use redoubt_env::files::{DirLock, Files, Mode, if_found, remove_if_present};
use redoubt_env::{Env, Task};
use redoubt_security::Role;
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice};
use std::path::Path;

/// The settings that DIR was created with. A later `dev up` can't change them, because the journal nodes record each other's addresses at
/// bootstrap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct StoredLayout {
    port_base: u16,
    journals: u16,
    /// The number of shards may rise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    dataset: Option<Shape>,
    /// The read replicas of each master. The number may change unless there are shards.
    #[serde(default)]
    read_replicas: u16,
    /// With two regions, the numbers of masters, cells and replicas. The second region's names depend on them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mirrored: Option<[u16; 3]>,
}

/// Runs a cluster until it is asked to stop.
///
/// # Errors
/// When the cluster can't start, is not healthy in time, or is killed.
pub(crate) async fn up(env: &Env, options: Up) -> Result<(), Failure> {
    let mut programs = Programs::find(options.redis_server.as_deref(), options.arg.clone()).await?;
    let mut env = env.clone();
    let paths = open(&env, &options.dir.dir)?;
    // From here on, Ctrl-C takes effect only when the cluster can shut down in an orderly way.
    let signals = Signals::listen().map_err(|e| Failure::io("listen for signals", &e))?;
    let _lock = lock(&env, &paths)?;
    if options.tls {
        enable_tls(&mut env, &paths, &mut programs)?;
    }
    let result = run_with_lock(&env, options, &paths, programs, signals).await;
    control::remove(&env, &paths);
    result
}

/// Enables TLS for the journal nodes and their clients. It adds flags to `programs`, and changes `env` for this process.
fn enable_tls(env: &mut Env, paths: &Paths, programs: &mut Programs) -> Result<(), Failure> {
    let issue = |role, name| certs::for_loopback(env, &paths.tls(), role, name);
    let (node, cell) = (
        issue(Plain(Role::Node), "node")?,
        issue(Plain(Role::Writer), "cell")?,
    );
    let (admin, front) = (issue(Plain(Role::Admin), "admin")?, issue(Front, "front")?);
    *env = admin.towards_nodes(env).map_err(|e| Failure::io("use TLS", &e))?;
    let variables = admin.variables().into_iter();
    let variables: Vec<_> = variables.map(|(name, file)| format!("{name}={file}")).collect();
    output::note(&format!(
        "The journal nodes use TLS. Before you run other `redoubt` commands, set:\n  export {}",
        variables.join(" ")
    ));
    programs.add_args(ComponentKind::Journal, node.arguments());
    programs.add_args(ComponentKind::Proxy, cell.arguments());
    programs.add_args(ComponentKind::Replay, cell.arguments());
    programs.add_args(ComponentKind::Front, front.arguments());
    Ok(())
}

async fn run_with_lock(
    env: &Env,
    options: Up,
    paths: &Paths,
    programs: Programs,
    signals: Signals,
) -> Result<(), Failure> {
    let files = env.files().as_ref();
    remove_cluster_file(files, paths)?;
    let layout = load_or_store_layout(files, paths, &options)?;
    let mut parts = layout.parts();
    if options.front {
        parts.push(layout.front().map_err(Failure::failed)?);
    }
    let control = Control::listen(env, paths).map_err(Failure::at("listen on a socket in", paths.dir()))?;
    orphans::stop_all(env, paths).await?;
    ports::check_free(env, &parts).await?;
    if let Some(warning) = ports::ephemeral_range_warning(files, &parts) {
        output::note(&format!("note: {warning}"));
    }
    let mut ui_servers = Vec::new();
    for region in (0..layout.regions).map(|region| layout.region(region)) {
        ui_servers.extend(
            serve_ui(env, region)
                .await
                .map(|task| (region.ui_address(), task)),
        );
    }
    let printer = DevOutput {
        output: options.output,
        parts: parts.clone(),
        ui_addresses: ui_servers.iter().map(|(address, _)| address.clone()).collect(),
    };
    let setup = Setup {
        parts,
        paths: paths.clone(),
        programs,
        restart: options.restart,
        timeout: options.timeout,
    };
    Supervisor::new(env.clone(), setup, printer, control)
        .run(signals)
        .await
}

/// Serves the web page. The cluster does not need the page, so a failure only prints a note.
async fn serve_ui(env: &Env, layout: Layout) -> Option<Task<()>> {
    let args = Ui {
        journals: Health {
            endpoints: endpoints(&layout.parts(), 0).into(),
            journal: None,
            standbys: layout.standbys(),
        },
        listen: layout.ui_address(),
        token_file: None,
        allow_host: Vec::new(),
        allow_plaintext: false,
    };
    let note = |why: &Failure| output::note(&format!("note: the cluster runs without its web page: {why}"));
    ui::serve(env, args).await.inspect_err(note).ok()
}

/// Creates DIR if it is missing. Returns the absolute path of DIR with symbolic links resolved, because /proc shows paths in that form.
pub(crate) fn open(env: &Env, dir: &Path) -> Result<Paths, Failure> {
    let failed =
        |e: io::Error| Failure::io(format_args!("use {} as a cluster's directory", dir.display()), &e);
    env.files().create_dir(dir).map_err(failed)?;
    Ok(Paths::new(dir.canonicalize().map_err(failed)?))
}

/// Locks DIR, and writes this process's pid into the lock file so that others can name the holder.
///
/// # Errors
/// When another process holds the lock. The error names its pid.
pub(crate) fn lock(env: &Env, paths: &Paths) -> Result<Box<dyn DirLock>, Failure> {
    let files = env.files().as_ref();
    let dir = paths.dir().display();
    let lock = files.lock_dir(paths.dir()).map_err(|e| {
        if e.kind() != io::ErrorKind::WouldBlock {
            return Failure::io(format_args!("lock {dir}"), &e);
        }
        let holder = small_files::read_text(files, &paths.lock()).unwrap_or_default();
        let holder = match holder.trim() {
            "" => "another process".to_owned(),
            pid => format!("process {pid}"),
        };
        Failure::failed(format!(
            "{dir} is in use by {holder}: stop it with `redoubt dev down --dir {dir}`, or choose another --dir"
        ))
    })?;
    let pid = format!("{}\n", std::process::id());
    let written = files.open(&paths.lock(), Mode::Write).and_then(|file| {
        file.set_len(0)?;
        file.write_at(&[IoSlice::new(pid.as_bytes())], 0)
    });
    written.map_err(Failure::at("write", &paths.lock()))?;
    Ok(lock)
}

/// Removes cluster.json.
pub(crate) fn remove_cluster_file(files: &dyn Files, paths: &Paths) -> Result<(), Failure> {
    let path = paths.cluster();
    remove_if_present(files, &path).map_err(Failure::at("remove", &path))
}

/// Returns the layout that DIR was created with. For a new DIR, records and returns the requested layout.
fn load_or_store_layout(files: &dyn Files, paths: &Paths, options: &Up) -> Result<Layout, Failure> {
    let path = paths.layout();
    let failed = &Failure::at("use", &path);
    let content = if_found(small_files::read(files, &path)).map_err(failed)?;
    let stored = content.map(|content| serde_json::from_slice::<StoredLayout>(&content));
    let stored = stored.transpose().map_err(|e| failed(e.into()))?;
    let layout =
        decide_layout(stored, options, &paths.dir().display().to_string()).map_err(Failure::failed)?;
    let current = StoredLayout {
        port_base: layout.port_base,
        journals: layout.journals,
        dataset: layout.shape().max(stored.and_then(|stored| stored.dataset)),
        read_replicas: layout.read_replicas,
        mirrored: layout.mirrored(),
    };
    if stored != Some(current) {
        redoubt_env::files::write_private(files, &path, &serde_json::to_vec(&current).unwrap_or_default())
            .map_err(failed)?;
    }
    Ok(layout)
}

fn decide_layout(stored: Option<StoredLayout>, options: &Up, dir: &str) -> Result<Layout, String> {
    let port_base = options
        .port_base
        .unwrap_or(stored.map_or(PORT_BASE, |s| s.port_base));
    let journals = options
        .journals
        .unwrap_or(stored.map_or(JOURNALS, |s| s.journals));
    let layout =
        |replicas, cells| Layout::new(port_base, journals, options.replicas.unwrap_or(replicas), cells);
    let mirrored = stored.and_then(|stored| stored.mirrored);
    let requested = match Shape::decide(stored.map(|stored| stored.dataset), options, dir)? {
        Some(shape) => layout(0, shape.cells)?.with_shards(shape.shards)?,
        None => {
            let [_, cells, replicas] = mirrored.unwrap_or([1; 3]);
            layout(replicas, options.cells.unwrap_or(cells))?.with_masters(options.masters)?
        }
    };
    let read_replicas = options.read_replicas.or(stored.map(|s| s.read_replicas));
    let requested = requested.with_read_replicas(read_replicas.unwrap_or(0))?;
    let requested = requested.with_regions(options.regions.unwrap_or(1 + u16::from(mirrored.is_some())))?;
    match stored {
        Some(StoredLayout {
            mirrored: Some([masters, cells, replicas]),
            read_replicas,
            ..
        }) if (mirrored, read_replicas) != (requested.mirrored(), requested.read_replicas) => Err(format!(
            "the cluster in {dir} has --regions 2 --masters {masters} --cells {cells} --replicas {replicas} --read-replicas \
                 {read_replicas}, which can't be changed with a mirror: keep those settings, or choose another --dir"
        )),
        // Cells are numbered across all shards. So another number would give a server's files to another shard.
        Some(stored) if stored.dataset.is_some() && stored.read_replicas != requested.read_replicas => {
            Err(format!(
                "the cluster in {dir} was made with --read-replicas {}, which can't be changed with shards: keep that setting, or \
                 choose another --dir",
                stored.read_replicas
            ))
        }
        Some(StoredLayout {
            port_base, journals, ..
        }) if (requested.port_base, requested.journals) != (port_base, journals) => Err(format!(
            "the cluster in {dir} was made with --port-base {port_base} --journals {journals}, and its nodes know \
                 each other by these addresses: leave both options out, or choose another --dir"
        )),
        _ => Ok(requested),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    fn options(port_base: Option<u16>, journals: Option<u16>) -> Up {
        let command = Up::augment_args(clap::Command::new("up"));
        let mut options = Up::from_arg_matches(&command.get_matches_from(["up"])).unwrap();
        (options.port_base, options.journals) = (port_base, journals);
        options
    }

    #[test]
    fn a_cluster_with_shards_keeps_its_cells_and_may_grow() {
        let decide = |dataset, shards, cells| {
            let stored = StoredLayout {
                mirrored: None,
                port_base: 7000,
                journals: 3,
                dataset,
                read_replicas: 0,
            };
            decide_layout(
                Some(stored),
                &Up {
                    shards,
                    cells,
                    ..options(None, None)
                },
                "d",
            )
        };
        let shape = Some(Shape { shards: 3, cells: 2 });
        let before = decide(shape, None, None).unwrap();
        assert_eq!(before.shape(), shape);
        let grown = decide(shape, Some(20), Some(2)).unwrap().parts();
        assert!(grown.starts_with(&before.parts()));
        let mut ports = std::collections::BTreeSet::new();
        assert!(
            grown
                .iter()
                .flat_map(|part| part.ports())
                .all(|port| ports.insert(port))
        );
        assert!(decide(shape, None, Some(3)).unwrap_err().contains("--cells 2"));
        assert!(
            decide(shape, Some(0), None)
                .unwrap_err()
                .contains("--shards must be")
        );
        assert!(
            decide(None, Some(3), None)
                .unwrap_err()
                .contains("without --shards")
        );
    }

    #[test]
    fn a_cluster_keeps_its_read_replicas_and_only_shards_fix_their_number() {
        let decide = |fields: &str, read_replicas| {
            let stored = serde_json::from_str(&format!(r#"{{"port_base":7000,"journals":3{fields}}}"#));
            let options = Up {
                read_replicas,
                ..options(None, None)
            };
            decide_layout(Some(stored.unwrap()), &options, "d").map(|layout| layout.read_replicas)
        };
        assert_eq!(decide("", None), Ok(0));
        assert_eq!(decide(r#","read_replicas":2"#, None), Ok(2));
        assert_eq!(decide(r#","read_replicas":2"#, Some(0)), Ok(0));
        let sharded = r#","read_replicas":2,"dataset":{"shards":3,"cells":1}"#;
        assert_eq!(decide(sharded, None), Ok(2));
        assert!(
            decide(sharded, Some(1))
                .unwrap_err()
                .contains("--read-replicas 2")
        );
    }

    #[test]
    fn a_cluster_keeps_the_ports_it_was_made_with() {
        let new = decide_layout(None, &options(None, None), "d").unwrap();
        assert_eq!((new.port_base, new.journals), (7000, 3));
        let stored = Some(StoredLayout {
            mirrored: None,
            port_base: 8000,
            journals: 5,
            dataset: None,
            read_replicas: 0,
        });
        let again = decide_layout(stored, &options(None, None), "d").unwrap();
        assert_eq!((again.port_base, again.journals), (8000, 5));
        assert!(decide_layout(stored, &options(Some(8000), Some(5)), "d").is_ok());
        let refused = decide_layout(stored, &options(Some(9000), None), "d").unwrap_err();
        assert!(refused.contains("--port-base 8000 --journals 5"), "{refused}");
        assert!(decide_layout(stored, &options(None, Some(3)), "d").is_err());
    }
}

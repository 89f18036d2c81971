//! Configures and starts the real programs, and the model of redis-server.

use super::sentinel::SENTINEL_PORT;
use super::service::{Launch, Service};
use super::{Cell, Cluster, Journal, Node, PROXY_PORT, ServerSetup, Shared, addresses, clients, leak};
use crate::check::{facts, record};
use crate::machine::ChildProgram;
use crate::machine::host::Host;
use crate::machine::process::Main;
use crate::plan::Setup;
use clap::Parser;
use redoubt_archive::ArchiveConfig;
use redoubt_client::{Client, ClientConfig, RecoveryWatch};
use redoubt_env::Env;
use redoubt_journal::compaction::CompactionThresholds;
use redoubt_journal::config::{NodeConfig, Placement};
use redoubt_journal::raft::CheckpointEvery;
use redoubt_journal::storage::Options;
use redoubt_replay::{CompactionConfig, ScratchConfig};
use redoubt_server_model::{Fault, Server};
use redoubt_types::{ClusterId, JournalName, Zone};
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

/// The directory of each program on its own disk.
pub(crate) const DIR: &str = "/data";
pub(crate) const DISK_BYTES: u64 = 1 << 30;
pub(crate) const SERVER_PORT: u16 = 7201;
const REPLAY_PORT: u16 = 7301;
const SHARD_BUS_PORT: u16 = 7401;
const CLUSTER_MODE: &str = "--cluster-enabled yes --cluster-port 7501 --cluster-node-timeout 315360000000 \
                            --cluster-replica-no-failover yes --cluster-require-full-coverage no";
/// The time after which a script makes the server answer `-BUSY`.
pub(crate) const BUSY_AFTER_MILLIS: u64 = 500;

pub(crate) const MIN_REPLICAS_LAG_SECONDS: i64 = 3;
const PROXY_USER: &str = "redoubt";
const PROXY_PASSWORD: &str = "proxy-secret";
const PASSWORD_FILE: &str = "/password";

/// The scratch server of a replay.
pub(crate) const SCRATCH_SERVER: ChildProgram = ChildProgram {
    version: "Redis server v=7.0.15",
    main: |env, pid, args| {
        run_server(Server::new(
            env,
            model_config(pid, &args, &facts::cluster().setup),
        ))
    },
};

pub(super) fn new_server(env: Env, pid: u32, args: &str, setup: &Setup) -> Server {
    Server::new(env, model_config(pid, &words(args), setup))
}

fn model_config(pid: u32, args: &[String], setup: &Setup) -> redoubt_server_model::Config {
    let mut config =
        redoubt_server_model::Config::from_args(args, pid).expect("the model knows the arguments");
    (config.load_time, config.save_time) = (setup.extras.load_time, setup.extras.save_time);
    config.on_command = super::readers::note_server;
    config
}

fn run_server(server: Server) -> Main {
    Box::pin(async move { server.run().await.map_err(|error| error.to_string()) })
}

fn words(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// Runs `main`, and drops it at `SIGTERM`. This suits a program that needs no clean shutdown.
fn until_stopped(stop: impl Future<Output = ()> + Send + 'static, main: Main) -> Main {
    Box::pin(async {
        tokio::select! {
            biased;
            () = stop => Ok(()),
            exit = main => exit,
        }
    })
}

/// Chooses the cluster of a proxy or a replay without `--cluster`, and ends the program at a rejoin or a recovery, as its `main.rs` does.
fn in_chosen_cluster(
    env: Env,
    journal: &Journal,
    main: impl FnOnce(Option<ClusterId>) -> Main + Send + 'static,
) -> Main {
    let setup = &facts::cluster().setup;
    if setup.pins_cluster || (setup.regions.is_none() && !setup.has_administrator) {
        return main(None);
    }
    let config = ClientConfig {
        cluster: None,
        ..journal.client_config()
    };
    Box::pin(async move {
        let watch = RecoveryWatch::begin(&env, config, Some(Path::new(DIR))).await;
        tokio::select! {
            biased;
            successor = watch.wait_for_successor() => tracing::info!("{successor}: the program exits"),
            exit = main(watch.cluster()) => exit?,
        }
        Ok(())
    })
}

impl Launch {
    fn make_dir(&self) {
        drop(self.env.files().create_dir(Path::new(DIR)));
    }

    /// Returns the endpoints that an agent has chosen for this process. Without an agent, returns the addresses of the current members, and
    /// records that the process knows only these addresses.
    pub(crate) fn endpoints(&self, journal: &Journal) -> Vec<String> {
        if let Some(arguments) = self.service.arguments.get() {
            return arguments.endpoints;
        }
        self.service.endpoints.set(addresses(journal.members));
        self.service.endpoints.get()
    }
}

impl Cluster {
    /// Starts an empty node on a new host.
    pub(crate) fn add_node(&'static self) -> Node {
        let (host, name) = self.new_host("node");
        self.add_node_on(host, name)
    }

    pub(crate) fn add_node_on(&'static self, host: Host, name: String) -> Node {
        Node(self.add_service(name, host, |launch| self.run_node(launch)))
    }

    fn run_node(
        &self,
        Launch {
            env, service, stop, ..
        }: Launch,
    ) -> Main {
        let (setup, node) = (&self.setup, Node(service));
        let journals = self.journals.get().into_iter().chain(self.former_journals.get());
        let members = journals
            .map(|journal| journal.members)
            .find(|members| members.lock().contains(&node));
        let mut peers = members.map(addresses).unwrap_or_default();
        peers.retain(|peer| *peer != node.address());
        service.peers.set(peers.clone());
        let config = NodeConfig {
            peers,
            storage: Options {
                editlog_bytes: setup.editlog_bytes as u32,
                cache_bytes: setup.cache_bytes,
                zero_ahead_bytes: setup.editlog_bytes as u32 / 4,
                reserve_bytes: 4 * setup.editlog_bytes,
                scrub_every: setup.scrub_every,
                merge_bytes: setup.merge_bytes,
                merge_at_files: 2,
                merge_every: Duration::from_secs(2),
                ..Options::default()
            },
            checkpoint_every: CheckpointEvery {
                entries: setup.checkpoint_entries,
                bytes: 256 * setup.checkpoint_entries,
            },
            compact_after: CompactionThresholds {
                bytes: setup.compact_at_bytes,
                ..CompactionThresholds::default()
            },
            retention: setup.retention,
            archive: setup.has_archiver.then(|| self.archive.clone()),
            placement: Placement {
                zone: self.zone_of(service),
                is_off: false,
            },
            remote_endpoints: self.regions.remote_endpoints(node),
            threads: setup.threads as usize,
            ..NodeConfig::new(service.name.clone(), node.address(), DIR.into())
        };
        let node = redoubt_journal::server::start(env, config, stop);
        Box::pin(async { node.await.map_err(|error| error.to_string()) })
    }

    /// Returns one of three zones, if the seed has zones. A host that gets a new address may change its zone.
    fn zone_of(&self, service: &Service) -> Option<Zone> {
        let sum: u32 = service.host.ip().to_string().bytes().map(u32::from).sum();
        let zone = Zone::parse(&format!("zone-{}", sum % 3)).ok();
        zone.filter(|_| self.setup.has_zones)
    }

    /// Starts the cells, the clients and the archiver of a journal that exists.
    pub(crate) fn add_journal(
        &'static self,
        (name, id): (JournalName, ClusterId),
        members: &'static Shared<Vec<Node>>,
        cells: usize,
    ) -> &'static Journal {
        let journal = leak(Journal {
            unanswered_user_changes: Shared::default(),
            name,
            id,
            rejoins: Shared::default(),
            members,
            cells: Shared::default(),
            roles: Shared::default(),
            history: Shared::default(),
            record: Shared::default(),
            memory_faults: Shared::default(),
            adopted: Shared::default(),
            instance: Shared::default(),
        });
        let read_replicas = usize::from(self.setup.standbys.have_read_replica && cells > 0);
        let all = (0..cells + read_replicas).map(|number| self.add_cell(journal, number >= cells));
        journal.cells.set(all.collect());
        if self.awaits_adoption() {
            journal.cells.lock()[0].server_setup.set(ServerSetup::Adopted);
        }
        if !self.setup.has_administrator {
            self.spawn(record::follow(self.env.clone(), journal));
        }
        self.spawn(journal.follow_roles(self.env.clone()));
        let has_front = self.setup.extras.has_front && cells > 0;
        let front = has_front.then(|| super::front::add_with_clients(self, journal));
        if self.setup.has_administrator {
            crate::administrator::writes::add(self, journal);
        } else if !self.setup.is_sharded {
            clients::add(self, journal, front);
        }
        if self.setup.has_archiver {
            let (host, name) = self.new_host("archiver");
            self.add_service(name, host, |launch| self.run_archiver(launch, journal));
        }
        journal
    }

    /// Whether the next journal begins with an adoption.
    fn awaits_adoption(&self) -> bool {
        self.setup.extras.is_adopted && self.journals.lock().is_empty()
    }

    /// Returns the address of a cell's server and replay.
    fn inner_ip(&self, host: Host) -> Ipv4Addr {
        if self.setup.is_sharded {
            Ipv4Addr::LOCALHOST
        } else {
            host.ip()
        }
    }

    fn add_cell(&'static self, journal: &'static Journal, is_read_replica: bool) -> &'static Cell {
        let (host, name) = self.new_host("cell");
        let (model, replayed) = (leak(Shared::default()), leak(Shared::new(journal)));
        let (server_setup, awaits_adoption) = (leak(Shared::new(ServerSetup::Usual)), self.awaits_adoption());
        let (named, cell_name) = (|program| name.replace("cell", program), name.clone());
        let run_own_server = move |launch: Launch| {
            launch.make_dir();
            let (ip, backlog) = (self.inner_ip(host), self.setup.backlog_bytes);
            let (extras, own_setup) = (&self.setup.extras, server_setup.get());
            let role = match own_setup {
                _ if self.setup.is_sharded => CLUSTER_MODE.to_owned(),
                ServerSetup::Adopted => "--repl-diskless-sync-delay 1".to_owned(),
                ServerSetup::Foreign => "--dbfilename foreign.rdb".to_owned(),
                _ => format!("--replicaof {ip} {REPLAY_PORT}"),
            };
            let mut more = launch.service.arguments.get().unwrap_or_default().settings;
            if let ServerSetup::Unfit(arguments) = own_setup {
                more += &format!(" {arguments}");
            }
            if extras.has_login {
                more += &format!(" --user {PROXY_USER} on >{PROXY_PASSWORD} ~* &* +@all");
            }
            if extras.has_min_replicas && !awaits_adoption {
                more +=
                    &format!(" --min-replicas-to-write 1 --min-replicas-max-lag {MIN_REPLICAS_LAG_SECONDS}");
            }
            if self.setup.repairs.is_some_and(|it| it.replicas_end) {
                more += " --propagation-error-behavior panic-on-replicas";
            }
            let snapshot_seconds = if extras.has_snapshots { 1 } else { 3600 };
            let args = format!(
                "--port {SERVER_PORT} --bind {ip} {role} --dir {DIR} --repl-backlog-size {backlog} \
                 --save {snapshot_seconds} 1 --busy-reply-threshold {BUSY_AFTER_MILLIS} {more}"
            );
            let mut config = model_config(launch.pid, &words(&args), &self.setup);
            if own_setup == ServerSetup::TooOld {
                config.version = "6.2.14";
            }
            let server = Server::new(launch.env, config);
            (0..journal.memory_faults.get()).for_each(|_| server.begin_fault(Fault::OutOfMemory));
            model.set(Some(server.clone()));
            until_stopped(launch.stop, run_server(server))
        };
        leak(Cell {
            server: self.add_service(named("server"), host, run_own_server),
            replay: self.add_service(named("replay"), host, |launch| {
                self.run_replay(launch, replayed.get())
            }),
            proxy: self.add_service(named("proxy"), host, move |launch| {
                self.run_proxy(launch, journal, &cell_name, (is_read_replica, awaits_adoption))
            }),
            name,
            host,
            model,
            server_setup,
            replayed,
            strangers: Shared::default(),
            is_read_replica,
        })
    }

    /// Starts a stock server, which is a master, at the address of a cell's proxy.
    pub(crate) fn add_stock_server(&'static self, host: Host) -> &'static Service {
        let args = format!("--port {PROXY_PORT} --bind {}", host.ip());
        let main = move |launch: Launch| run_server(new_server(launch.env, launch.pid, &args, &self.setup));
        self.add_service("stranger".to_owned(), host, main)
    }

    fn run_replay(&self, launch: Launch, journal: &Journal) -> Main {
        launch.make_dir();
        let mut config = redoubt_replay::Config {
            listen: format!("{}:{REPLAY_PORT}", self.inner_ip(launch.service.host)),
            tls: None,
            access: Default::default(),
            endpoints: launch.endpoints(journal),
            journal: journal.name.clone(),
            cluster: self.setup.pins_cluster.then_some(journal.public_id()),
            name: (launch.service.arguments.get()).map_or(launch.service.name.clone(), |given| given.name),
            metrics: None,
            ports: Default::default(),
            compaction: Some(CompactionConfig {
                scratch: ScratchConfig {
                    server: "redis-server".into(),
                    modules: Vec::new(),
                    dir: DIR.into(),
                },
                bytes_per_second_max: None,
                auth: None,
                tls: None,
                compare_master_every: self
                    .setup
                    .repairs
                    .map_or(Duration::from_hours(24), |it| it.compare_every),
            }),
            checker: None,
            follow_leader: self.setup.standbys.follow_leader,
            aside_dir: (self.setup.has_administrator || self.setup.repairs.is_some()).then(|| DIR.into()),
            replica_login: Default::default(),
        };
        let env = launch.env.clone();
        let main = in_chosen_cluster(launch.env, journal, move |chosen| {
            config.cluster = config.cluster.or(chosen);
            let replay = redoubt_replay::start(config, env);
            Box::pin(async { replay.await.map_err(|error| error.to_string()) })
        });
        until_stopped(launch.stop, main)
    }

    fn run_proxy(
        &self,
        launch: Launch,
        journal: &Journal,
        name: &str,
        (is_read_replica, awaits_adoption): (bool, bool),
    ) -> Main {
        launch.make_dir();
        let (setup, ip) = (&self.setup, launch.service.host.ip());
        let inner = self.inner_ip(launch.service.host);
        let args = format!(
            "redoubt-proxy --name {name} --listen {ip}:{PROXY_PORT} --upstream {inner}:{SERVER_PORT} --replay {inner}:{REPLAY_PORT} \
             --aside-dir {DIR} --endpoints {} --journal {} --reads {} --clients-per-thread 1",
            launch.endpoints(journal).join(","),
            journal.name,
            if setup.quorum_reads { "quorum" } else { "lease" },
        );
        let has_current_reads = setup.standbys.have_clients && !setup.is_sharded;
        launch
            .service
            .disk
            .get()
            .files
            .put(Path::new(PASSWORD_FILE), PROXY_PASSWORD.as_bytes());
        let login = format!(" --upstream-user {PROXY_USER} --upstream-password-file {PASSWORD_FILE}");
        let more = [
            (setup.extras.has_login, &login[..]),
            (has_current_reads, " --stale-reads-max-ms 0"),
            (setup.standbys.forward, " --shard-standby forward"),
            (is_read_replica, " --takeover never"),
            (awaits_adoption, " --wait-for-adoption"),
        ];
        let more = String::from_iter(
            more.into_iter()
                .filter_map(|(is_given, flag)| is_given.then_some(flag)),
        );
        let mut config = redoubt_proxy::config::Config {
            cluster: setup.pins_cluster.then_some(journal.public_id()),
            threads: Some(setup.threads),
            stale_reads: (has_current_reads || (setup.has_users && !setup.is_sharded))
                .then(|| format!("{ip}:{}", super::STALE_READS_PORT)),
            sentinel: setup.extras.has_sentinel.then(|| format!("{ip}:{SENTINEL_PORT}")),
            clean_reads: setup.clean_reads,
            shared_upstream: setup.shared_upstream,
            uncommitted_bytes_max: setup.uncommitted_bytes_max,
            zone: self.zone_of(launch.service),
            shard_bus: setup.is_sharded.then(|| (inner, SHARD_BUS_PORT).into()),
            ..redoubt_proxy::config::Config::parse_from(words(&format!("{args}{more}")))
        };
        let env = launch.env.clone();
        in_chosen_cluster(launch.env, journal, move |chosen| {
            config.cluster = config.cluster.or(chosen);
            let proxy = redoubt_proxy::run(config, env, launch.stop, Default::default());
            Box::pin(async { proxy.await.map_err(|error| error.to_string()) })
        })
    }

    fn run_archiver(&self, launch: Launch, journal: &Journal) -> Main {
        let config = ArchiveConfig {
            endpoints: launch.endpoints(journal),
            journal: journal.name.clone(),
            name: launch.service.name.clone(),
            bytes_max: self.setup.editlog_bytes as usize,
            age_max: Duration::from_secs(1),
            keep: self
                .setup
                .has_wrong_clocks
                .then_some(crate::plan::clocks::RETENTION),
            verify_every: None,
        };
        let client = Client::new(launch.env.clone(), journal.client_config());
        let archiver = redoubt_archive::write(launch.env, client, self.archive.clone(), config);
        until_stopped(launch.stop, Box::pin(async { match archiver.await {} }))
    }
}

//! Starts the tasks that run beside a cell's takeover: they follow the writer, observe the server and the replay, and report to the leader.

use super::Cell;
use super::save_diverged::warn_of_saved_files;
use crate::cell::full_journal::FullJournal;
use crate::cell::observe::Observer;
use crate::cell::report::{ReachedClientLimit, Reporter};
use crate::cell::server::Server;
use crate::cell::warnings::Audit;
use crate::cell::{CellStatus, replay_check, serving_cell};
use redoubt_env::Task;
use redoubt_env::net::host_of;
use redoubt_security::Reloads;
use redoubt_types::Offset;
use std::sync::Arc;
use tokio::sync::watch;

impl Cell {
    /// Starts the tasks, which run until they are dropped.
    pub(crate) fn start_reporting(
        &self,
        reloads: Reloads,
        reached_client_limit: ReachedClientLimit,
    ) -> ([Task<()>; 9], CellStatus) {
        let context = &self.context;
        let (env, config, client) = (&context.env, &context.config, &context.client);
        let location = &self.signals.writer_location;
        let responses = watch::Sender::default();
        let status = CellStatus {
            is_read_replica: self.context.config.is_read_replica(),
            serving: self.serving.subscribe(),
            writer_location: location.subscribe(),
            standby_reason: self.signals.standby_reason.subscribe(),
            server: self.signals.server_observation.subscribe(),
            service: self.signals.service.subscribe(),
            leader: responses.subscribe(),
            settings: self.performer.applier.status(),
        };
        let observer = Observer {
            context: Arc::clone(context),
            status: status.clone(),
            server: Server::new(env.clone(), context.upstream.clone(), &config.replay),
            audit: Audit::new(env.clone(), context.upstream.clone(), config),
            applier: Arc::clone(&self.performer.applier),
        };
        let reporter = Reporter {
            has_current_reads: self.context.config.stale_reads_max().is_zero(),
            master_name: config.sentinel_master.clone(),
            env: env.clone(),
            client: client.clone(),
            lease: config.lease(),
            cell: self.blank_report(),
            upstream: redoubt_client::Upstream {
                address: config.upstream.clone(),
                is_tls: config.upstream_tls,
                network: redoubt_client::own_network(env),
                cell_host: host_of(context.reached_at.as_deref().unwrap_or_default()).to_owned(),
                is_master: false,
            },
            reloads,
            reached_client_limit,
            status: status.clone(),
            writer_location: location.clone(),
            hand_over_refusal: self.signals.hand_over_refusal.subscribe(),
        };
        let full_journal = FullJournal {
            context: Arc::clone(context),
            serving: self.serving.subscribe(),
            refusal: self.signals.awaited_compaction.clone(),
        };
        let (leader, server) = (status.leader.clone(), status.server.clone());
        let offsets = move || (leader.borrow().tail, server.borrow().offset);
        let clocks = client.clone().follow_clocks();
        let tasks = [
            env.spawn(async move { match clocks.await {} }),
            env.spawn(warn_of_saved_files(
                Arc::clone(context),
                Arc::clone(&self.performer.saved),
            )),
            env.spawn(full_journal.run(offsets)),
            env.spawn(serving_cell::follow_writer(client.clone(), location.clone())),
            env.spawn(Arc::clone(&self.performer.applier).run()),
            env.spawn(observer.run(self.signals.server_observation.clone())),
            env.spawn(replay_check::run(Arc::clone(context), status.server.clone())),
            env.spawn(crate::cell::links::run(
                env.clone(),
                client.clone(),
                context.holder,
                status.leader.clone(),
            )),
            env.spawn(reporter.run(responses, self.signals.hand_over.clone())),
        ];
        (tasks, status)
    }

    /// Returns a report that has only the cell's identity and addresses.
    fn blank_report(&self) -> redoubt_client::Cell {
        let tls = self.context.config.tls_addresses();
        redoubt_client::Cell {
            name: self.context.config.name.clone(),
            holder: self.context.holder,
            address: self.context.reached_at.clone().unwrap_or_default(),
            sentinel: self.context.config.sentinel_at(),
            stale_reads: self.context.config.stale_reads_at(),
            tls_address: tls.clients,
            tls_sentinel: tls.sentinel,
            tls_stale_reads: tls.stale_reads,
            offset: Offset::ZERO,
            unfit: String::new(),
            server: String::new(),
            settings: Vec::new(),
            details: Default::default(),
            upstream: None,
        }
    }
}

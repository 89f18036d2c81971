//! Runs nodes on simulated disks whose power can be cut.

use redoubt_env::Env;
use redoubt_env::sim_files::SimFiles;
use redoubt_journal::config::{MetadataStore, NodeConfig, NodeError};
use redoubt_journal::server;
use redoubt_journal::storage::Options;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::oneshot;

/// A node with its own runtime. A crash drops the runtime, which stops every task wherever it is.
pub struct SimNode {
    pub name: String,
    pub address: String,
    pub files: SimFiles,
    pub storage: Options,
    pub remote_endpoints: Vec<String>,
    running: Option<(oneshot::Sender<()>, JoinHandle<Option<NodeError>>)>,
}

impl SimNode {
    pub fn new(name: &str, files: SimFiles) -> SimNode {
        SimNode {
            name: name.to_owned(),
            address: super::free_address(),
            files,
            // Small editlogs make the log roll often.
            storage: Options {
                editlog_bytes: 1 << 18,
                zero_ahead_bytes: 1 << 14,
                ..Options::default()
            },
            remote_endpoints: Vec::new(),
            running: None,
        }
    }

    /// Boots the node. The start may fail if the disk is damaged.
    pub fn boot(&mut self) {
        let config = NodeConfig {
            storage: self.storage,
            metadata: MetadataStore::Memory,
            remote_endpoints: self.remote_endpoints.clone(),
            ..super::node_config(&self.name, &self.address, Path::new("/data"))
        };
        let files = self.files.clone();
        let (crash, crashed) = oneshot::channel::<()>();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap();
            let error = runtime.block_on(async {
                let env = Env::real().with_files(Arc::new(files));
                let node = server::start(env, config, Box::pin(std::future::pending()));
                tokio::select! {
                    biased; // A crash wins, because a power cut allows no clean stop.
                    _ = crashed => None,
                    ended = node => ended.err(),
                }
            });
            runtime.shutdown_background();
            error
        });
        self.running = Some((crash, thread));
    }

    /// Cuts the power and ends the node. `seed` decides which unsynced data survives.
    pub fn power_cut(&mut self, seed: u64) {
        self.files.power_cut(seed);
        if let Some((crash, thread)) = self.running.take() {
            drop(crash);
            if let Some(error) = thread.join().expect("a node's thread panicked") {
                eprintln!("{} ended by itself: {error}", self.name);
            }
        }
    }

    /// Waits until the node ends by itself, and returns its error. The power stays on.
    pub async fn wait_for_exit(&mut self) -> NodeError {
        while matches!(&self.running, Some((_, thread)) if !thread.is_finished()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let (_, thread) = self.running.take().expect("it runs");
        let error = thread.join().expect("a node's thread panicked");
        error.expect("nobody told it to end")
    }
}

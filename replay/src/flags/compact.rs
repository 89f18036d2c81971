//! The compaction flags, and their conversion to settings.

use clap::{Args, ValueEnum};
use redoubt_config::{bytes, duration};
use redoubt_env::Env;
use redoubt_env::files::read_password;
use redoubt_env::net::tls::ClientFiles;
use redoubt_replay::{CompactionConfig, ScratchConfig};
use redoubt_resp::psync::Auth;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

/// The lowest allowed upload rate, in bytes per second. The nodes may treat a slower upload as stuck.
const RATE_MIN: u64 = 64 * 1024;

/// The value of a flag that turns a feature on or off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

/// The compaction flags.
#[derive(Debug, Args)]
#[command(next_help_heading = "Compaction")]
pub(crate) struct CompactionFlags {
    /// Whether this replay takes turns at compacting the journal into a new base.
    #[arg(long, value_enum, default_value = "on")]
    compact: Switch,
    /// The server program that builds bases. It must be the same product as the replicas, and at least as new as the newest of them.
    #[arg(long, value_name = "PATH", default_value = "redis-server")]
    redis_server: PathBuf,
    /// A module for that server to load (can be repeated).
    #[arg(long, value_name = "PATH")]
    redis_module: Vec<PathBuf>,
    /// Working directory for compaction. It needs space for one RDB file. [default: the directory for
    /// temporary files]
    #[arg(long, value_name = "DIR")]
    pub(crate) compact_dir: Option<PathBuf>,
    /// Maximum upload rate of a new base. Unlimited by default.
    #[arg(long, value_name = "N", value_parser = bytes(clap::value_parser!(u64).range(RATE_MIN..)))]
    compact_bytes_per_second: Option<u64>,
    /// Time between comparisons of the master with the journal. Each makes the master fork. 0s turns them off.
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "1d")]
    pub(crate) compare_master_every: Duration,
    /// The user that logs in to a live server to compare its data with a new base. It needs PSYNC, REPLCONF, INFO and PING.
    #[arg(long, value_name = "NAME", requires = "replica_password_file")]
    pub(crate) replica_user: Option<String>,
    /// File with the password of --replica-user, or of the default user. Only the cells' servers get it, and replicas that have sent it
    /// themselves (`masterauth`).
    #[arg(long, value_name = "FILE")]
    pub(crate) replica_password_file: Option<PathBuf>,
}

impl CompactionFlags {
    /// Returns the settings of the scratch servers, for compactions and drills.
    pub(crate) fn scratch(&self) -> ScratchConfig {
        ScratchConfig {
            server: self.redis_server.clone(),
            modules: self.redis_module.clone(),
            dir: self.compact_dir.clone().unwrap_or_else(std::env::temp_dir),
        }
    }

    /// Returns the compaction settings, or `None` if compaction is off. `tls` is for connections to replicas.
    pub(crate) fn config(
        self,
        env: &Env,
        tls: Option<ClientFiles>,
    ) -> Result<Option<CompactionConfig>, String> {
        if self.compact == Switch::Off {
            return Ok(None);
        }
        let (scratch, mut auth) = (self.scratch(), None);
        if let Some(file) = self.replica_password_file {
            let password = read_password(env.files().as_ref(), &file);
            let password =
                password.map_err(|e| format!("--replica-password-file {}: {e}", file.display()))?;
            let user = self.replica_user;
            auth = Some(Auth { user, password });
        }
        Ok(Some(CompactionConfig {
            compare_master_every: self.compare_master_every,
            scratch,
            bytes_per_second_max: self.compact_bytes_per_second.and_then(NonZeroU64::new),
            auth,
            tls,
        }))
    }
}

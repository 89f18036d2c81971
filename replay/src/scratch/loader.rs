//! Checks that a server loads an RDB file. A server can save a value that it then refuses to load (H19).
//!
//! The server's program becomes the *checker* if its `argv[0]` says so. The checker runs the server's loader on one key at a time, and skips
//! the values of modules. It is stricter than a server: that of Redis 8.8 refuses a list from Redis 7.0 that the server loads. So a refusal
//! counts only if a scratch server then refuses that key too.

use super::files::{Part, copy_keys};
use super::memory::wait_for_exhaustion;
use super::{Process, Scratch, ScratchError, check_is_server};
use crate::config::{SCRATCH_SAVE_DEADLINE, SCRATCH_START_DEADLINE, ScratchConfig};
use redoubt_env::files::{Mode, read_small};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Child, Env, simulation};
use redoubt_rdb::KeyName;
use redoubt_resp::configuration::Lines;
use redoubt_types::Db;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The remedy for a key that does not load. The trim removes a stream's first node if that has no entries. It does not replicate, because it
/// deletes no entry. So the script then writes the whole value.
pub(crate) const MEND_KEY: &str = "Write that key again as a client, or delete it. A stream keeps its entries and groups with `EVAL \"local \
     k,c=KEYS[1],redis.call local e=c('XRANGE',k,'-','+','COUNT',1)[1] c('XTRIM',k,'MINID',e and e[1] or '18446744073709551615') return \
     c('RESTORE',k,math.max(c('PTTL',k),0),c('DUMP',k),'REPLACE')\" 1 KEY`.";

/// Each product looks for its own name anywhere in `argv[0]`.
const CHECKER_NAME: &str = "redis-check-rdb,valkey-check-rdb";
/// The kernel allows a process less than this.
const ENVIRONMENT_BYTES_MAX: usize = 8 << 20;

/// The first key of a file that a server does not load.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a server can't load the key {key} ({why})")]
pub(crate) struct RefusedKey {
    key: KeyName,
    why: String,
    /// Its place in the file. The first key has the number 1.
    number: u64,
}

/// The data that was taken out of a file, so that a server loads the rest.
#[derive(Debug, Default)]
pub(crate) struct Cut {
    pub(crate) keys: Vec<RefusedKey>,
    lacks_module_data: bool,
    /// The size of the remaining file.
    pub(crate) bytes: u64,
}

impl Cut {
    /// Returns a line for each loss.
    pub(crate) fn lines(&self) -> Vec<String> {
        let keys = self.keys.iter().map(|it| format!("lost: key {}", it.key));
        let rest = "lost: the modules' data that belongs to no key".to_owned();
        Vec::from_iter(keys.chain(self.lacks_module_data.then_some(rest)))
    }
}

/// Checks the file `rdb`, which must be below the directory of `config`. If the check can't run, it calls `warn` and succeeds. The future is
/// boxed so that only this crate compiles it.
///
/// # Errors
/// When a server refuses a key.
pub(crate) fn check_loads<'a>(
    env: &'a Env,
    config: &'a ScratchConfig,
    rdb: &'a Path,
    warn: &'a (dyn Fn(String) + Send + Sync),
) -> BoxFuture<'a, Result<(), RefusedKey>> {
    Box::pin(async move {
        // A simulated server loads every file that it saves.
        if simulation::is_active() {
            return Ok(());
        }
        let checked = async { Loader::find(env, config).await?.check(rdb).await };
        let refused = checked.await.unwrap_or_else(|why| {
            warn(format!(
                "warning: it is not certain that a server loads this RDB, because {why}"
            ));
            None
        });
        refused.map_or(Ok(()), Err)
    })
}

/// The server's real program. The configured program may be a script, which would drop `argv[0]`. So an idle scratch server shows which
/// program that script starts, and with which environment. Dropping this value removes that server's directory.
pub(crate) struct Loader {
    process: Process,
    environment: Vec<u8>,
}

impl Loader {
    /// Starts the idle server. The error of each method is a clause that says why it has no result.
    pub(crate) async fn find(env: &Env, config: &ScratchConfig) -> Result<Self, String> {
        let failed = |error: ScratchError| format!("the server of --redis-server has failed: {error}");
        // A process title would overwrite the environment.
        let start = (None, &["--set-proc-title", "no"][..]);
        let spawned = Process::spawn(env, config, 1, &Lines::default(), start).await;
        let mut process = spawned.map_err(failed)?;
        process.wait_for_connection(config).await.map_err(failed)?;
        let path = PathBuf::from(format!("/proc/{}/environ", process.child.pid()));
        let environment = read_small(&**env.files(), &path, ENVIRONMENT_BYTES_MAX)
            .map_err(|error| format!("{} can't be read: {error}", path.display()))?;
        let loader = Loader { process, environment };
        // Otherwise a shell could run the RDB file as a script.
        let asked = env.timeout(
            SCRATCH_START_DEADLINE,
            check_is_server(loader.command("redis-server")),
        );
        match asked.await {
            Ok(Ok(())) => Ok(loader),
            _ => Err(format!(
                "{} does not start a server with `exec`",
                config.server.display()
            )),
        }
    }

    /// Returns a path in the private directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.process.dir.path.join(name)
    }

    fn command(&self, name: &str) -> Command {
        let variables = self.environment.split(|byte| *byte == 0).filter_map(|entry| {
            let at = entry.iter().position(|byte| *byte == b'=')?;
            Some((
                OsStr::from_bytes(&entry[..at]),
                OsStr::from_bytes(&entry[at + 1..]),
            ))
        });
        let mut command = Command::new(format!("/proc/{}/exe", self.process.child.pid()));
        command.arg0(name).env_clear().envs(variables);
        command.current_dir(&self.process.dir.path);
        command
    }

    /// Returns the first key of `rdb` that a server refuses.
    pub(super) async fn check(&self, rdb: &Path) -> Result<Option<RefusedKey>, String> {
        let failed = |error: std::io::Error| format!("the server's checker can't run: {error}");
        let mut command = self.command(CHECKER_NAME);
        command.arg(std::path::absolute(rdb).map_err(failed)?);
        let env = &self.process.dir.env;
        let output = env
            .timeout(SCRATCH_SAVE_DEADLINE, Child::output_of(command))
            .await;
        let output = output.map_err(std::io::Error::other).flatten().map_err(failed)?;
        match read_report(&String::from_utf8_lossy(&output))? {
            Some(refused) => self.confirm(rdb, refused).await.map(Some),
            None => Ok(None),
        }
    }

    /// Lets a scratch server load the key that the checker has refused. That server needs the whole file only if the parser can't read it.
    async fn confirm(&self, rdb: &Path, mut refused: RefusedKey) -> Result<RefusedKey, String> {
        let (env, mut file) = (&self.process.dir.env, self.path("key.rdb"));
        match copy_keys(env, (rdb, &file), Part::Only(refused.number)).await {
            // The checker cuts a name at its first zero byte.
            Ok(copied) => refused.key = copied.key,
            Err(_) => file = rdb.to_owned(),
        }
        let loaded = tokio::select! {
            biased;
            loaded = Scratch::load(env, &self.process.config, Some(&file)) => loaded.map(drop),
            () = wait_for_exhaustion(env) => Err(ScratchError::OutOfMemory),
        };
        let stop = format!("the server's checker stops at the key {}", refused.key);
        match loaded {
            Err(ScratchError::Ended { .. }) => Ok(refused),
            Err(error) => Err(format!("{stop}, and a scratch server has failed: {error}")),
            Ok(()) => Err(format!(
                "{stop}, which a server loads. Write that key again, so that the later keys are checked too"
            )),
        }
    }

    /// Replaces `rdb` with a file without the keys that a server refuses. Each such key costs one pass over the file.
    pub(crate) async fn cut_refused_keys(&self, rdb: &Path) -> Result<Cut, String> {
        let (env, rest, mut cut) = (&self.process.dir.env, self.path("rest.rdb"), Cut::default());
        let failed = |why: String| format!("the RDB can't be copied without that key: {why}");
        while let Ok(Some(refused)) = self.check(rdb).await {
            let copied = copy_keys(env, (rdb, &rest), Part::Without(refused.number)).await;
            cut.lacks_module_data |= copied.map_err(|e| failed(e.to_string()))?.lacks_module_data;
            cut.keys.push(refused);
            let rest = rest.clone();
            let renamed = env.on_file_thread(rdb, move |env, rdb| env.files().rename(&rest, rdb));
            renamed.await.map_err(|e| failed(e.to_string()))?;
        }
        let bytes = env.on_file_thread(rdb, |env, rdb| env.files().open(rdb, Mode::Read)?.len());
        cut.bytes = bytes.await.map_err(|e| failed(e.to_string()))?;
        Ok(cut)
    }
}

/// Returns the key that the checker's `output` refuses. The exit code can't tell that from a missing file or a newer format.
fn read_report(output: &str) -> Result<Option<RefusedKey>, String> {
    let Some((before, error)) = output.split_once("--- RDB ERROR DETECTED ---\n") else {
        return match output.contains("RDB looks OK") {
            true => Ok(None),
            false => Err("the server's checker has ended without a result".to_owned()),
        };
    };
    let line = error.lines().next().unwrap_or_default();
    let why = line.split_once(" -> ").or(line.split_once("] "));
    let why = why.map_or(line, |(_, why)| why).trim_end_matches('.');
    let refused = || {
        let (name, rest) = error.split_once("] Reading key '")?.1.split_once("'\n[")?;
        let (_, number) = rest.split_once(" keys read")?.0.rsplit_once(' ')?;
        let (_, db) = before.rsplit_once("Selecting DB ID ")?;
        Some(RefusedKey {
            key: KeyName::new(Db::new(db.lines().next()?.parse().ok()?), name.as_bytes()),
            why: why.to_owned(),
            number: number.parse().ok()?,
        })
    };
    // Valkey tries the files of newer Redis versions, although its server refuses them.
    match refused().filter(|_| !before.contains("Foreign RDB version")) {
        Some(refused) => Ok(Some(refused)),
        None => Err(format!(
            "the server's checker can't read the file ({why}): set --redis-server to the master's program"
        )),
    }
}

#[cfg(test)]
mod tests;

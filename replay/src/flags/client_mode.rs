//! Defines the flags of client mode, and runs that mode: the replay writes to a target server as an ordinary client.

use clap::Args;
use redoubt_env::Env;
use redoubt_env::files::read_password;
use redoubt_env::net::tls::{ClientFiles, Identity};
use redoubt_replay::Config;
use redoubt_replay::client_mode::{Endpoint, Filter, SinkConfig, detach, follow, parse_prefix};
use redoubt_types::Db;
use std::path::PathBuf;

/// Client mode.
#[derive(Debug, Args)]
#[command(next_help_heading = "Client mode (docs/guides/client-mode.md)")]
pub(crate) struct ClientModeFlags {
    /// Apply the journal to this server as an ordinary client, instead of serving replicas. Use it for servers that refuse
    /// REPLICAOF. The URL is redis://[[user]:password@]host[:port], the same with rediss:// for TLS, or
    /// unix://[[user]:password@]/path. The server must be empty or an earlier target, and must have no other writer. Its keys expire
    /// a thousand years late until --let-go.
    #[arg(
        long,
        value_name = "URL",
        env = "REDOUBT_INTO",
        hide_env_values = true,
        conflicts_with = "listen"
    )]
    into: Option<Endpoint>,
    /// File with one line: the server's password. It replaces a password in the URL.
    #[arg(long, value_name = "FILE", requires = "into")]
    into_password_file: Option<PathBuf>,
    /// PEM file with the CA that signed the server's certificate, for rediss://.
    #[arg(long, value_name = "FILE", requires = "into")]
    into_ca: Option<PathBuf>,
    /// PEM file with a client certificate, if the server requires one.
    #[arg(long, value_name = "FILE", requires = "into_ca", requires = "into_key")]
    into_cert: Option<PathBuf>,
    /// PEM file with the key of --into-cert.
    #[arg(long, value_name = "FILE", requires = "into_cert")]
    into_key: Option<PathBuf>,
    /// The key in the server's database 0 that stores its position in the journal.
    #[arg(long, value_name = "KEY", requires = "into", default_value = "redoubt:position", value_parser = position_key)]
    position_key: String,
    /// Apply only writes to this database (can be repeated).
    #[arg(long, value_name = "N", requires = "into")]
    only_db: Vec<u32>,
    /// Skip this command, named as in the journal, such as FLUSHALL (can be repeated).
    #[arg(long, value_name = "NAME", requires = "into", value_parser = command_name)]
    skip_command: Vec<String>,
    /// Apply only writes to keys with this prefix (can be repeated).
    #[arg(long, value_name = "PREFIX", requires = "into", value_parser = parse_prefix)]
    only_prefix: Vec<String>,
    /// Also write to a server that evicts keys when its memory is full. It may then lack keys.
    #[arg(long, requires = "into")]
    allow_eviction: bool,
    /// Also apply PUBLISH and SPUBLISH.
    #[arg(long, requires = "into")]
    publish: bool,
    /// Maximum commands per second. Unlimited by default.
    #[arg(long, value_name = "N", requires = "into", value_parser = clap::value_parser!(u32).range(1..))]
    max_commands_per_second: Option<u32>,
    /// Exit after applying everything that was committed at startup.
    #[arg(long, requires = "into")]
    until_tail: bool,
    /// Restore the real expiry times on the server and exit, so that it can be used on its own. It can't be a target again. Needs no
    /// journal.
    #[arg(long, requires = "into", conflicts_with = "until_tail")]
    let_go: bool,
}

/// Accepts only a key that can't be mistaken for a database number or an option among a command's arguments.
fn position_key(text: &str) -> Result<String, String> {
    let is_valid =
        !text.is_empty() && text.len() <= 200 && text.contains(':') && !text.contains(char::is_whitespace);
    if is_valid {
        Ok(text.to_owned())
    } else {
        Err("expected a key name of up to 200 characters, with at least one colon and no space".to_owned())
    }
}

fn command_name(text: &str) -> Result<String, String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if !text.is_empty() && text.chars().all(is_valid) {
        Ok(text.to_ascii_lowercase())
    } else {
        Err("a command's name is made of letters, digits, '.', '-' and '_'".to_owned())
    }
}

/// Whether a word of the command line is a target's URL with a password.
fn has_password(word: &str) -> bool {
    let target = word.trim_start_matches("--into=").parse::<Endpoint>();
    target.is_ok_and(|target| target.has_password())
}

impl ClientModeFlags {
    /// Returns the target, if client mode is requested.
    pub(crate) fn target(&self) -> Option<Endpoint> {
        self.into.clone()
    }

    /// Applies the journal to `target`, or detaches `target` if `--let-go` is given. `config` names the journal.
    pub(crate) async fn run(
        self,
        mut target: Endpoint,
        config: Config,
        env: Env,
    ) -> Result<(), Box<dyn std::error::Error>> {
        if let Some(file) = &self.into_password_file {
            let password = read_password(env.files().as_ref(), file);
            target = target.with_password(
                password.map_err(|e| format!("--into-password-file {}: {e}", file.display()))?,
            );
        }
        if std::env::args_os().any(|word| has_password(&word.to_string_lossy())) {
            tracing::warn!("`ps` shows the password in --into to every user: use --into-password-file");
        }
        let cert_and_key = self.into_cert.zip(self.into_key);
        let identity = cert_and_key.map(|(cert, key)| Identity { cert, key });
        let tls = self.into_ca.map(|ca| ClientFiles { ca, identity });
        let net = target.reloadable_net(&env, tls, &config.ports.reloads)?;
        if self.let_go {
            let done = detach(&env, net, &target, &self.position_key).await?;
            tracing::info!(
                offset = done.at.get(),
                keys = done.keys,
                fields = done.fields,
                "--let-go is done: the target's keys have their real expiry times, and it can't follow the journal again"
            );
            return Ok(());
        }
        let reloads = config.ports.reloads;
        let config = SinkConfig {
            into: target,
            position_key: self.position_key,
            filter: Filter {
                dbs: self.only_db.into_iter().map(Db::new).collect(),
                commands: self.skip_command.into_iter().map(String::into_bytes).collect(),
                prefixes: self.only_prefix.into_iter().map(String::into_bytes).collect(),
                publish: self.publish,
            },
            allows_eviction: self.allow_eviction,
            commands_per_second_max: self.max_commands_per_second,
            until_tail: self.until_tail,
            endpoints: config.endpoints,
            journal: config.journal,
            cluster: config.cluster,
            name: config.name,
            metrics: config.metrics,
        };
        let at = follow(config, net, env, reloads).await?;
        tracing::info!(offset = at.get(), "the target has reached the journal's tail");
        Ok(())
    }
}

//! The arguments of `redoubt setup`.

use crate::duration;
use std::path::PathBuf;
use std::time::Duration;

/// The deployment to describe, or the folder to install. A choice that is left out stays as in the last run.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct Setup {
    /// The directory for the deployment's files. It remembers the hosts and choices, so a later run names only changes.
    #[arg(value_name = "DIR", required_unless_present = "install")]
    pub(crate) dir: Option<PathBuf>,
    /// The hosts: 3, 5, 7 or 9 names or IP addresses, without ports.
    #[arg(value_name = "HOST")]
    pub(crate) hosts: Vec<String>,
    /// Keep a backup at s3://bucket/path, gs://bucket/path or az://container/path, or in a directory that all hosts share.
    #[arg(long, value_name = "URL")]
    pub(crate) archive: Option<String>,
    /// A file with the store's address and credentials, in lines such as AWS_ACCESS_KEY_ID=….
    #[arg(long, value_name = "FILE")]
    pub(crate) archive_env: Option<PathBuf>,
    /// How long the archive keeps old writes. `all` deletes nothing, for a key that may not delete [default: 30d].
    #[arg(long, value_name = "DURATION|all")]
    pub(crate) archive_keep: Option<String>,
    /// Let a replay restore the archive in a scratch server this often, such as 7d. The verdict shows the result [default: never].
    #[arg(long, value_name = "DURATION|never")]
    pub(crate) drill_every: Option<String>,
    /// Keep no backup.
    #[arg(long, conflicts_with_all = ["archive", "archive_env", "archive_keep", "drill_every"])]
    pub(crate) no_archive: bool,
    /// Run a cell only on the first N hosts [default: on all].
    #[arg(long, value_name = "N")]
    pub(crate) cells: Option<usize>,
    /// The server's program on the hosts: redis-server, valkey-server or an absolute path [default: redis-server].
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) server: Option<String>,
    /// A server's configuration, such as the old master's redis.conf. Every server gets its `databases`, `rename-command` and `loadmodule`
    /// lines, and no other. `none` forgets them.
    #[arg(long, value_name = "FILE|none")]
    pub(crate) server_config: Option<PathBuf>,
    /// The master's name for Sentinel clients [default: mymaster].
    #[arg(long, value_name = "NAME")]
    pub(crate) sentinel_master: Option<String>,
    /// Also serve applications without TLS: clients at port 7000, reads at 7001, and Sentinel clients at 27000.
    #[arg(long)]
    pub(crate) plain: bool,
    /// Close the ports that --plain has opened.
    #[arg(long, conflicts_with = "plain")]
    pub(crate) no_plain: bool,
    /// A file whose only line is the password with which Redoubt logs in to the servers [default: a random password].
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// The user of --password-file [default: default].
    #[arg(long, value_name = "NAME", requires = "password_file")]
    pub(crate) user: Option<String>,
    /// Give the servers no password. Anyone who reaches a host can then read and write.
    #[arg(long, conflicts_with_all = ["password_file", "user"])]
    pub(crate) no_password: bool,
    /// Give the administrator a new password: a random one, or that of --password-file. The old one works until --drop-old-password.
    #[arg(long, conflicts_with_all = ["no_password", "mirror_of"])]
    pub(crate) change_password: bool,
    /// Finish --change-password: the servers refuse the old password.
    #[arg(long, conflicts_with_all = ["change_password", "no_password", "mirror_of"])]
    pub(crate) drop_old_password: bool,
    /// Prepare the move from this running master. It needs that master's --password-file, or --no-password. `none` ends the move.
    #[arg(long, value_name = "HOST:PORT|none")]
    pub(crate) adopt: Option<String>,
    /// Prepare this deployment as the mirror of the one in that directory, and update both. `none` forgets the other region.
    #[arg(long, value_name = "DIR|none", conflicts_with = "adopt")]
    pub(crate) mirror_of: Option<PathBuf>,
    /// Sign new certificates for all hosts and the administrator.
    #[arg(long)]
    pub(crate) renew: bool,
    /// Install this copy of DIR/HOST on its host, and start the services. Run it as root. Safe to run again.
    #[arg(
        long,
        value_name = "FOLDER",
        conflicts_with_all = [
            "dir", "hosts", "archive", "archive_env", "no_archive", "cells", "server", "sentinel_master", "plain", "no_plain",
            "password_file", "user", "no_password", "adopt", "mirror_of", "renew", "server_config", "change_password",
            "drop_old_password", "archive_keep", "drill_every",
        ]
    )]
    pub(crate) install: Option<PathBuf>,
    /// With --install: replace the installed settings and certificates, and restart the services whose settings change.
    #[arg(long, conflicts_with = "dir")]
    pub(crate) replace: bool,
    /// With --install: accept an archive's directory on this host's own disk, although the backup would be lost with the host.
    #[arg(long, conflicts_with = "dir")]
    pub(crate) allow_local_archive: bool,
    /// With --install: how long to wait until the deployment is well.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse, conflicts_with = "dir")]
    pub(crate) timeout: Duration,
}

//! Checks the password that replicas must send when they connect to a port.

use redoubt_env::Env;
use redoubt_env::files::read_password;
use redoubt_resp::psync::MasterHandshake;
use redoubt_security::Reloads;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// The passwords that a port accepts. When the password changes, the replicas get the new one at different times. So two passwords are
/// valid: the current content of the password file, and the content that was loaded at startup or at the last SIGHUP.
pub(crate) struct PortPassword {
    loaded: watch::Receiver<String>,
    file: Option<PathBuf>,
}

impl PortPassword {
    /// Uses a password that never changes.
    pub(super) fn fixed(password: String) -> Self {
        PortPassword {
            loaded: watch::channel(password).1,
            file: None,
        }
    }

    /// Reads the password in `file`, now and at each SIGHUP.
    pub(crate) fn read(env: &Env, file: PathBuf, reloads: &Reloads) -> io::Result<Self> {
        let (files, path) = (Arc::clone(env.files()), file.clone());
        let (sender, loaded) = watch::channel(read_password(&*files, &path)?);
        reloads.add("the replica password file's contents", move || {
            sender.send_replace(read_password(&*files, &path)?);
            Ok(())
        });
        Ok(PortPassword {
            loaded,
            file: Some(file),
        })
    }

    /// Whether the replica has sent the password.
    pub(super) async fn admits(&self, env: &Env, handshake: &MasterHandshake) -> bool {
        let is_loaded = handshake.has_shown(&self.loaded.borrow());
        match &self.file {
            Some(file) if !is_loaded => {
                let current = env.read_password_again(file).await;
                current.is_ok_and(|new| handshake.has_shown(&new))
            }
            _ => is_loaded,
        }
    }
}

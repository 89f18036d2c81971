//! Gives a changed administrator's password to a host's running server, and to the journal. No server or proxy restarts for it.
//!
//! The server first accepts the new password too. Then the host's programs get it. Only then does the server lose a former one.
//!
//! A proxy refuses to change its own user, so the commands go directly to the server. The journal may keep that user and `default` from an
//! adopted master. Its `default` overrides the servers' files if the proxies have another user.

use super::choices::DEFAULT_USER;
use super::folder::{BOOTSTRAP, Folder, WRITER};
use super::passwords::{FormerPasswords, hash_of};
use super::plan::{self, PASSWORD, Texts};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Server;
use redoubt_security::Role;
use redoubt_types::{Setting, SettingName, Settings};
use std::fmt::Display;

/// The passwords of a deployment whose password has changed at least once.
pub(super) struct Rotation<'a> {
    env: &'a Env,
    /// The user with which Redoubt logs in.
    user: &'a str,
    password: &'a str,
    former: &'a FormerPasswords,
}

fn password_in(files: &Texts) -> Option<&str> {
    files.get(PASSWORD)?.lines().next()
}

impl<'a> Rotation<'a> {
    pub(super) fn of(env: &'a Env, folder: &'a Folder) -> Option<Rotation<'a>> {
        Some(Rotation {
            env,
            user: folder.manifest.choices.user.as_deref()?,
            password: password_in(&folder.files)?,
            former: Some(&folder.former_passwords).filter(|former| former.steps() > 0)?,
        })
    }

    fn users(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.user).chain((self.user != DEFAULT_USER).then_some(DEFAULT_USER))
    }

    /// Makes the server accept the new password too, and send it to the replay. The error is the cause.
    pub(super) async fn add_to_server(&self, installed: &Texts) -> Result<(), String> {
        let mut server = self.log_in(password_in(installed)).await?;
        for user in self.users() {
            let hashes = server.hashes(user).await?;
            if self.former.replace(&hashes, self.password).is_some() {
                let rule = format!("#{}", hash_of(self.password));
                server.call(&["ACL", "SETUSER", user, &rule]).await?;
            }
        }
        server
            .call(&["CONFIG", "SET", "masterauth", self.password])
            .await?;
        Ok(())
    }

    /// Leaves the server only the passwords of its new file. The error is the cause.
    pub(super) async fn settle_on_server(&self) -> Result<(), String> {
        let mut server = self.log_in(None).await?;
        for user in self.users() {
            let hashes = server.hashes(user).await?;
            let Some(hashes) = self.former.replace(&hashes, self.password) else {
                continue;
            };
            if user == DEFAULT_USER && hashes.len() == 1 {
                // `CONFIG GET` would otherwise show the old password.
                server
                    .call(&["CONFIG", "SET", "requirepass", self.password])
                    .await?;
            }
            let rules = Vec::from_iter(hashes.iter().map(|hash| format!("#{hash}")));
            let mut command = vec!["ACL", "SETUSER", user, "resetpass"];
            command.extend(rules.iter().map(String::as_str));
            server.call(&command).await?;
        }
        Ok(())
    }

    /// Logs in with the `installed` password, or else with the new one.
    async fn log_in(&self, installed: Option<&str>) -> Result<OwnServer, String> {
        let server = Server::connect(self.env, &plan::server_address(), REQUEST_TIMEOUT).await;
        let mut server = OwnServer(server.map_err(|e| e.to_string())?);
        if let Some(installed) = installed
            && server.call(&["AUTH", self.user, installed]).await.is_ok()
        {
            return Ok(server);
        }
        server.call(&["AUTH", self.user, self.password]).await?;
        Ok(server)
    }

    /// Replaces the passwords of the users that the journal keeps. The archive and a mirror copy that change.
    pub(super) async fn settle_in_journal(&self, folder: &Folder) -> Result<(), Failure> {
        let failure = |error: &dyn Display| {
            Failure::unavailable(format!(
                "this host is installed, but the journal may still keep a former password: {error}\nMend the problems that `redoubt \
                 health` names, and repeat this command"
            ))
        };
        // Most journals need no change, and the folder's `admin` certificate soon expires.
        let nodes = folder.client(self.env, WRITER)?;
        if !self.replace_kept(&mut nodes.settings(REQUEST_TIMEOUT).await.map_err(|e| failure(&e))?) {
            return Ok(());
        }
        let described = nodes.describe_with_region(REQUEST_TIMEOUT).await;
        let (_, region) = described.map_err(|e| failure(&e))?;
        // The source's hosts make the change for a mirror.
        if region.is_some_and(|region| region.own.role.why_read_only().is_some()) {
            return Ok(());
        }
        folder.check_certificate(self.env, BOOTSTRAP, Role::Admin).await?;
        let admin = folder.client(self.env, BOOTSTRAP)?;
        let replace = |kept: &mut Settings| self.replace_kept(kept);
        let changed = admin.change_settings(None, REQUEST_TIMEOUT, replace).await;
        changed.map(drop).map_err(|e| failure(&e))
    }

    /// Returns whether `kept` has changed.
    fn replace_kept(&self, kept: &mut Settings) -> bool {
        let replaced = |user: &str| {
            let entry = kept.get(&SettingName::User(user.into()))?;
            let rules = self
                .former
                .replace_in_rules(entry.value.as_ref()?, self.password)?;
            Some(Setting {
                value: Some(rules),
                ..entry.clone()
            })
        };
        let changes = Vec::from_iter(self.users().filter_map(replaced));
        let has_changed = !changes.is_empty();
        changes.into_iter().for_each(|change| kept.record(change));
        has_changed
    }
}

/// This host's server.
struct OwnServer(Server);

impl OwnServer {
    /// The error has only the code of a refusal, because its text may quote a password.
    async fn call(&mut self, command: &[&str]) -> Result<Value, String> {
        let reply = self.0.ask(command).await.map_err(|e| e.to_string())?;
        reply.reject_error(|error| {
            let code = error.split(' ').next().unwrap_or_default();
            format!("it answers {} with {code}", command[0])
        })
    }

    async fn hashes(&mut self, user: &str) -> Result<Vec<String>, String> {
        let reply = self.call(&["ACL", "GETUSER", user]).await?;
        let hashes = reply.field("passwords").and_then(Value::as_array);
        let hashes = hashes.unwrap_or_default().iter().filter_map(Value::as_str);
        Ok(Vec::from_iter(hashes.map(str::to_owned)))
    }
}

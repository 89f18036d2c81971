//! Runs a client that changes users and a parameter, and then logs in at every port (H32).
//!
//! It checks that no acknowledged change is lost, that no revoked password reads, and that a standby closes the connections that the master
//! has closed. A command without a reply may take effect at any later time. So the client then leaves that user alone, and goes on with a
//! new one.

use super::clients::connect_to;
use super::{Cluster, Journal, PROXY_PORT, STALE_READS_PORT};
use crate::machine::clock;
use crate::machine::random::Random;
use crate::simulation::fail;
use redoubt_env::{Env, Task};
use redoubt_resp::reply::Value;
use redoubt_resp_client::Connection;
use std::time::Duration;

pub(crate) const PARAMETER: &str = "slowlog-max-len";
/// A client with a login tries to share a connection after fewer commands.
const COMMANDS_BEFORE_SHARING: usize = 40;
const PATIENCE: Duration = Duration::from_secs(3);
/// How long a standby that hears nothing from the journal may still serve a closed user. The manual gives this bound.
const CLOSES_WITHIN: Duration = Duration::from_secs(14);

#[derive(Clone, Debug)]
struct Login {
    user: String,
    password: String,
}

impl Login {
    fn command(&self) -> String {
        format!("AUTH {} {}", self.user, self.password)
    }
}

pub(super) struct UserAdmin {
    env: Env,
    journal: &'static Journal,
    random: Random,
    /// The number of changes so far. It makes each password and each value unique.
    changes: u64,
    user: String,
    /// The login that must work.
    valid: Option<Login>,
    revoked: Vec<Login>,
    /// The parameter's last acknowledged value, and the values whose commands got no reply.
    acknowledged: Option<String>,
    unanswered: Vec<String>,
    closed_readers: Vec<Task<()>>,
}

/// Returns the reply, unless it is an error.
pub(crate) async fn call(
    env: &Env,
    connection: &mut Connection,
    line: &str,
) -> Option<Result<Value, String>> {
    let args = Vec::from_iter(line.split(' '));
    let reply = env.timeout(PATIENCE, connection.call(&args)).await.ok()?.ok()?;
    Some(reply.as_error().map(str::to_owned).map_or(Ok(reply), Err))
}

/// Works like [`call`], and remembers the command until it has a reply.
async fn change(
    env: &Env,
    journal: &Journal,
    admin: &mut Connection,
    line: &str,
) -> Option<Result<Value, String>> {
    journal.unanswered_user_changes.lock().push(line.to_owned());
    let reply = call(env, admin, line).await?;
    let mut unanswered = journal.unanswered_user_changes.lock();
    if let Some(own) = unanswered.iter().rposition(|other| other == line) {
        unanswered.remove(own);
    }
    Some(reply)
}

/// Repeats the unanswered changes, if a server has outlived its proxy. Such a server alone may keep a change, and the manual gives this remedy.
pub(crate) async fn repeat_unanswered(env: &Env, journal: &Journal) -> Option<()> {
    let cells = journal.cells.get();
    if cells
        .iter()
        .any(|cell| cell.proxy.started_at.get() > cell.server.started_at.get())
    {
        for line in journal.unanswered_user_changes.get() {
            let mut admin = connect_to(env, journal.serving_cell()?, PROXY_PORT).await?;
            call(env, &mut admin, &line).await?.ok()?;
        }
    }
    Some(())
}

async fn reads(env: &Env, connection: &mut Connection) -> Option<bool> {
    Some(call(env, connection, "GET unused").await?.is_ok())
}

/// Creates a user just after each fault has begun. If that change is never committed, no server may keep the user.
pub(super) async fn create_users_during_faults(
    env: &Env,
    cluster: &Cluster,
    journal: &Journal,
) -> Option<()> {
    let mut admin = connect_to(env, journal.serving_cell()?, PROXY_PORT).await?;
    loop {
        cluster.burst_end.subscribe().changed().await.ok()?;
        env.sleep(6 * cluster.setup.commit_time()).await;
        let line = format!("ACL SETUSER late-{} off", clock::now().as_micros());
        change(env, journal, &mut admin, &line).await?.ok()?;
    }
}

impl UserAdmin {
    pub(super) fn new(env: Env, journal: &'static Journal, random: Random) -> Self {
        UserAdmin {
            env,
            journal,
            random,
            changes: 0,
            user: "user-0".to_owned(),
            valid: None,
            revoked: Vec::new(),
            acknowledged: None,
            unanswered: Vec::new(),
            closed_readers: Vec::new(),
        }
    }

    pub(super) async fn run(mut self) {
        while self.add_user_with_long_name().await.is_none() {
            self.env.sleep(Duration::from_millis(200)).await;
        }
        loop {
            self.changes += 1;
            match self.random.one_in(4) {
                true => self.set_parameter().await,
                false => self.change_user().await,
            };
            for _ in 0..3 {
                self.try_revoked_login().await;
                self.env.sleep(self.random.millis(1..=255)).await;
            }
            self.check_kept().await;
            if self.random.one_in(4) {
                self.check_own_rights().await;
            }
        }
    }

    async fn connect(&mut self, port: u16) -> Option<Connection> {
        let cell = self.random.pick(&self.journal.cells.get());
        connect_to(&self.env, cell, port).await
    }

    /// Returns the logged-in connection, or the server's error.
    async fn log_in(&mut self, port: u16, login: &Login) -> Option<Result<Connection, String>> {
        let mut connection = self.connect(port).await?;
        let line = login.command();
        Some(call(&self.env, &mut connection, &line).await?.map(|_| connection))
    }

    /// Returns a connection that a master has answered on.
    async fn admin(&mut self) -> Option<Connection> {
        let mut admin = self.connect(PROXY_PORT).await?;
        reads(&self.env, &mut admin).await?.then_some(admin)
    }

    /// The name is as long as the names of a hundred users together, which must not crowd out the rest of a cell's report.
    async fn add_user_with_long_name(&mut self) -> Option<()> {
        let (mut admin, name) = (self.admin().await?, "long-name-".repeat(110));
        change(
            &self.env,
            self.journal,
            &mut admin,
            &format!("ACL SETUSER {name} off"),
        )
        .await?
        .ok()
        .map(drop)
    }

    async fn set_parameter(&mut self) -> Option<()> {
        let (mut admin, value) = (self.admin().await?, self.changes.to_string());
        match call(&self.env, &mut admin, &format!("CONFIG SET {PARAMETER} {value}")).await {
            Some(Ok(_)) => self.acknowledged = Some(value),
            _ => self.unanswered.push(value),
        }
        Some(())
    }

    async fn change_user(&mut self) -> Option<()> {
        let reader = match self.valid.clone() {
            Some(login) => self.log_in(STALE_READS_PORT, &login).await.and_then(Result::ok),
            None => None,
        };
        let (mut admin, user, password) = (
            self.admin().await?,
            self.user.clone(),
            format!("secret-{}", self.changes),
        );
        // A server lists the second form as `~* ~app:*`, and does not accept that text as a definition.
        let keys = self.random.pick(&["~*", "%RW~* ~app:*"]);
        let set = format!("ACL SETUSER {user} reset on >{password} {keys} &* +@all");
        let closes = self.valid.is_some() && self.random.one_in(2);
        let lines = match closes {
            true if self.random.one_in(2) => vec![format!("ACL DELUSER {user}"), set],
            true => vec![set, format!("CLIENT KILL USER {user}")],
            false => vec![set],
        };
        let former = self.valid.take();
        for line in lines {
            if !matches!(
                change(&self.env, self.journal, &mut admin, &line).await,
                Some(Ok(_))
            ) {
                self.user = format!("user-{}", self.changes);
                return None;
            }
        }
        self.revoked.extend(former);
        self.valid = Some(Login { user, password });
        if closes && self.random.one_in(2) {
            // A later deletion would close the reader anyway.
            (self.user, self.valid) = (format!("user-{}", self.changes), None);
        }
        let (mut reader, env, until) = (
            reader.filter(|_| closes)?,
            self.env.clone(),
            clock::now() + CLOSES_WITHIN,
        );
        self.closed_readers.push(self.env.spawn(async move {
            while let (began, Some(has_read)) = (clock::now(), reads(&env, &mut reader).await) {
                if has_read && began > until {
                    fail("a standby keeps a connection that the master has closed");
                }
                env.sleep(Duration::from_millis(500)).await;
            }
        }));
        Some(())
    }

    async fn try_revoked_login(&mut self) -> Option<()> {
        let newest = self.revoked.last()?.clone();
        let login = match self.random.one_in(3) {
            true => self.revoked[self.random.below(self.revoked.len())].clone(),
            false => newest,
        };
        let port = self
            .random
            .pick(&[PROXY_PORT, STALE_READS_PORT, STALE_READS_PORT]);
        let mut connection = self.log_in(port, &login).await?.ok()?;
        // A standby may refuse the first reads for other reasons.
        for _ in 0..10 {
            if reads(&self.env, &mut connection).await? {
                fail(&format!("a revoked login reads: {login:?} at port {port}"));
            }
            self.env.sleep(Duration::from_millis(200)).await;
        }
        Some(())
    }

    /// Checks that a client keeps its user's rights after that user's password has changed (H31). The user may access no key.
    async fn check_own_rights(&mut self) -> Option<()> {
        let (env, user) = (self.env.clone(), format!("guest-{}", self.changes));
        let mut admin = self.admin().await?;
        change(
            &env,
            self.journal,
            &mut admin,
            &format!("ACL SETUSER {user} reset on >old &* +@all"),
        )
        .await?
        .ok()?;
        let login = Login {
            user: user.clone(),
            password: "old".to_owned(),
        };
        let mut guest = self.log_in(PROXY_PORT, &login).await?.ok()?;
        change(
            &env,
            self.journal,
            &mut admin,
            &format!("ACL SETUSER {user} resetpass >new"),
        )
        .await?
        .ok()?;
        for _ in 0..COMMANDS_BEFORE_SHARING {
            call(&env, &mut guest, "PING").await?.ok()?;
        }
        if reads(&env, &mut guest).await? {
            fail(&format!(
                "a client gets another user's rights: {user} reads a key"
            ));
        }
        change(&env, self.journal, &mut admin, &format!("ACL DELUSER {user}"))
            .await
            .map(drop)
    }

    async fn check_kept(&mut self) -> Option<()> {
        // A former master answers AUTH while a script keeps it busy. Only a read shows that the answer came from the current master.
        if let Some(login) = self.valid.clone()
            && let Some(mut connection) = self.connect(PROXY_PORT).await
            && let Some(Err(error)) = call(&self.env, &mut connection, &login.command()).await
            && error.starts_with("WRONGPASS")
            && reads(&self.env, &mut connection).await == Some(true)
        {
            fail(&format!("an acknowledged setting is lost: {login:?}"));
        }
        let (expected, mut admin) = (self.acknowledged.clone()?, self.admin().await?);
        let reply = call(&self.env, &mut admin, &format!("CONFIG GET {PARAMETER}"))
            .await?
            .ok()?;
        let value = reply.field(PARAMETER)?.as_str()?;
        if value != expected && self.unanswered.iter().all(|unanswered| unanswered != value) {
            fail(&format!(
                "an acknowledged setting is lost: {PARAMETER} is {value}, not {expected}"
            ));
        }
        Some(())
    }
}

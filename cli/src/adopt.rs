//! Implements `redoubt adopt`, which starts a journal with the dataset of a running Redis server.
//!
//! `server`, `sentinels` and `direct_clients` learn who else uses that server. `check` judges their findings for `--check`.
//! `configuration` compares the server's configuration with that of the cells.

mod check;
pub(crate) mod configuration;
mod direct_clients;
pub(crate) mod memory;
mod sentinels;
mod server;
mod service;

pub(crate) use server::upstream;

use crate::args::{Adopt, Scratch};
use crate::failure::Failure;
use crate::output;
use redoubt_client::{Client, ClientError};
use redoubt_env::Env;
use redoubt_proxy::adopt::{AdoptError, Adoption, LoadCheck};
use redoubt_proxy::upstream::Upstream;
use redoubt_resp::configuration::Lines;
use redoubt_types::JournalName;
use sentinels::Sentinels;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Makes the server's dataset the start of the journal, and waits until a proxy accepts clients for that server.
///
/// # Errors
/// When the adoption fails or is interrupted. The server then keeps serving its clients as before.
pub(crate) async fn run(env: &Env, args: Adopt) -> Result<(), Failure> {
    let client = crate::connect::current_client(env, args.journal).await;
    if args.check {
        return check::run(env, &client, &args.server).await;
    }
    // The adoption itself reports nodes that don't answer.
    if let Ok((_, Some(region))) = client
        .describe_with_region(redoubt_types::limits::RPC_DEADLINE)
        .await
        && let Some(why) = region.own.role.why_read_only()
    {
        return Err(Failure::failed(format!(
            "{why}: adopt the server with the source's --endpoints"
        )));
    }
    let adoption = Adoption {
        upstream: upstream(env, &args.server, &args.server.server)?,
        check: Some(load_check(env, args.scratch, &args.dir)),
        dir: args.dir,
        bytes_per_second_max: args.bytes_per_second,
    };
    let sentinels = notice_sentinels(env, &adoption.upstream).await?;
    let lines = configuration::check(env, &client, &adoption.upstream, args.server_config.as_deref()).await?;
    let scope = sentinels
        .as_ref()
        .map_or(Scope::Server, |_| Scope::MasterOfSentinels);
    if memory::warn(env, &client, &adoption.upstream).await {
        memory::ask_for_consent(env, args.yes).await?;
    }
    until_served(env, &client, &adoption, lines, scope).await?;
    let Some(sentinels) = sentinels else {
        output::note(
            "  Now point all clients at the proxy, and configure the server to start as a replica of its replay: see \
             docs/guides/adoption.md",
        );
        return Ok(());
    };
    output::note(&format!(
        "  Now stop the Sentinels' failovers, so that there can't be two masters:{}\n  \
         Then give the applications the proxies' Sentinel addresses. This command with --check says who has not moved yet, and when to \
         stop the Sentinels: see docs/guides/sentinel.md",
        sentinels.commands_against_failover()
    ));
    Ok(())
}

/// Returns the check of an RDB file in `dir`.
pub(crate) fn load_check(env: &Env, scratch: Scratch, dir: &Path) -> LoadCheck {
    let (env, config) = (env.clone(), crate::restore::scratch::config(scratch, dir));
    Arc::new(move |rdb: PathBuf| {
        let (env, config) = (env.clone(), config.clone());
        let warn = |text: String| output::note(&format!("  {text}"));
        Box::pin(async move { redoubt_replay::check_rdb(&env, &config, &rdb, &warn).await })
    })
}

/// Refuses a Sentinel's address, and names the Sentinels of a master. The adoption itself reports a server that can't be asked.
async fn notice_sentinels(env: &Env, upstream: &Upstream) -> Result<Option<Sentinels>, Failure> {
    let info = async { server::ask_for_text(&mut server::connect(env, upstream).await?, &["INFO"]).await };
    let info = info.await.unwrap_or_default();
    server::refuse_sentinel(upstream.address(), &info)?;
    if !server::is_master(&info) {
        return Ok(None);
    }
    let found = Sentinels::find(env, upstream).await.unwrap_or_else(|error| {
        output::note(&format!(
            "warning: can't tell whether Sentinels manage this server: {error}. If they do, follow docs/guides/sentinel.md"
        ));
        None
    });
    if let Some(sentinels) = &found {
        let replicas = server::replicas(&info).join(", ");
        output::note(&format!(
            "  {}\n  Its replicas: {}\n  Change nothing there yet: the Sentinels protect the data until this command ends",
            sentinels.describe(),
            if replicas.is_empty() { "none" } else { &replicas }
        ));
    }
    Ok(found)
}

/// Whether a command adopts a single server, or all masters of a cluster.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    Server,
    MasterOfSentinels,
    Cluster,
}

/// Runs one adoption and prints its result.
pub(crate) async fn until_served(
    env: &Env,
    client: &Client,
    adoption: &Adoption,
    lines: Lines,
    scope: Scope,
) -> Result<(), Failure> {
    let prefix = match scope {
        Scope::Server | Scope::MasterOfSentinels => String::new(),
        Scope::Cluster => format!("{}: ", client.journal()),
    };
    let address = adoption.upstream.address();
    let print_progress = output::progress_printer(env);
    let progress = |text: String| print_progress(format!("{prefix}{text}"));
    let serving = async {
        let adopted = redoubt_proxy::adopt::adopt(env, client, adoption, lines, &progress).await;
        let adopted = adopted.map_err(|e| explain(&e, client.journal(), scope))?;
        output::note(&format!(
            "  {prefix}{} has the server, and the writes that it acknowledges are durable: waiting until it serves",
            adopted.by
        ));
        Ok::<_, Failure>((service::wait_for_serving_cell(env, client).await?, adopted.at))
    };
    let (proxy, at) = tokio::select! {
        biased;
        served = serving => served?,
        _ = tokio::signal::ctrl_c() => {
            let text = format!("the adoption was interrupted, and the Redis at {address} runs as before: run the same command to resume");
            return Err(Failure::killed(text));
        }
    };
    let text =
        format!("{proxy} serves {address} from offset {at} on: the writes that it acknowledges are durable");
    output::line_about(client.journal(), &text);
    output::note(&format!(
        "  {prefix}{}",
        crate::settings::describe_adopted(client).await
    ));
    Ok(())
}

fn explain(error: &AdoptError, journal: &JournalName, scope: Scope) -> Failure {
    let failure = failure_of(error, journal, scope);
    match (scope, error) {
        (
            Scope::MasterOfSentinels,
            AdoptError::Server(_) | AdoptError::Snapshot(_) | AdoptError::Cut | AdoptError::Lost(_),
        ) => failure.with_message(format!(
            "{failure}\nIf the Sentinels have replaced their master, follow \"If the old master dies\" in docs/guides/sentinel.md"
        )),
        _ => failure,
    }
}

fn failure_of(error: &AdoptError, journal: &JournalName, scope: Scope) -> Failure {
    let why = match error {
        AdoptError::Journal(e @ ClientError::Refused { .. }) => {
            return Failure::from_client_error("nothing was adopted", e);
        }
        AdoptError::Journal(_) | AdoptError::Server(_) | AdoptError::NoMajority(_) => {
            return Failure::unavailable(error.to_string());
        }
        // These errors advise a new bootstrap, which deletes all journals. A named journal can be deleted alone.
        AdoptError::Cut if !journal.is_default() => "the master has restarted or was replaced",
        AdoptError::Lost(why) if !journal.is_default() => why,
        _ => return Failure::failed(error.to_string()),
    };
    let reset = match scope {
        Scope::Server | Scope::MasterOfSentinels => {
            format!("`redoubt journal delete {journal}`, create the journal again,")
        }
        Scope::Cluster => "`redoubt shards delete`".to_owned(),
    };
    Failure::failed(format!(
        "the adoption can't continue: {why}. If no client has written through a proxy, run {reset} and adopt again"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_default_journal_is_advised_a_new_bootstrap() {
        for (journal, scope, advice) in [
            ("default", Scope::Server, "bootstrap the journal anew"),
            ("default", Scope::MasterOfSentinels, "docs/guides/sentinel.md"),
            ("orders", Scope::Server, "`redoubt journal delete orders`"),
            ("orders-1", Scope::Cluster, "`redoubt shards delete`"),
        ] {
            for error in [AdoptError::Cut, AdoptError::Lost("a gap".to_owned())] {
                let text = explain(&error, &JournalName::parse(journal).unwrap(), scope).to_string();
                assert!(text.contains(advice), "{text}");
                assert_eq!(text.contains("bootstrap"), journal == "default", "{text}");
            }
        }
    }
}

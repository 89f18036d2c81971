//! Keeps full syncs working while the journal's base does not load (H19). Such a base comes from an older release, or was not checked.
//!
//! The replay checks the base after a replica has left during a full sync, and after a server has refused a compaction's RDB. If the base
//! does not load, full syncs begin at an earlier start. The replay's warning makes the nodes keep that start and the stream after it.

use crate::config::ScratchConfig;
use crate::master::Shared;
use crate::scratch::{BadBase, MEND_KEY, NO_START, clear_directory, earlier_starts, examine_base};
use redoubt_env::Retry;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{Base, Offset};
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_secs(1);
/// The pause after a check without a result is this multiple of its duration, and at least [`PAUSE_MIN`].
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// Runs for ever.
pub(crate) async fn watch(shared: Arc<Shared>, config: ScratchConfig) {
    let (env, client) = (&shared.env, &shared.client);
    let doubts = shared.registry().starts.doubts.clone();
    // The last base that was found to load, and the base that the replay warns of.
    let (mut retry, mut good, mut warned_of) = (env.retry(), None, None);
    loop {
        if warned_of.is_none() {
            doubts.notified().await;
        }
        let Ok(journal) = client.describe(RPC_DEADLINE).await else {
            doubts.notify_one();
            env.sleep(TICK).await;
            continue;
        };
        if warned_of != journal.base.as_ref().map(|base| base.name) {
            warned_of = None;
            retry.succeeded();
        }
        let Some(base) = journal.base.filter(|base| good != Some(base.name)) else {
            continue;
        };
        let began = env.now();
        clear_directory(env, &config).await;
        match examine_base(env, &config, client, &base).await {
            Ok(Some(bad)) => {
                warned_of = Some(base.name);
                shared.registry().starts.replacement = bad.start.clone().map(|start| (base.name, start));
                warn_until_change(&shared, &base, &bad, &mut retry).await;
            }
            Ok(None) => {
                (good, warned_of) = (Some(base.name), None);
                retry.succeeded();
            }
            Err(why) => {
                tracing::warn!("it is not certain that a server loads the journal's base, because {why}");
                env.sleep(PAUSE_MIN.max(PAUSE_FACTOR * env.now().since(began)))
                    .await;
            }
        }
    }
}

/// Returns once the journal has another base, or the nodes hold other earlier starts.
async fn warn_until_change(shared: &Shared, base: &Base, bad: &BadBase, retry: &mut Retry) {
    let (env, client, warning) = (&shared.env, &shared.client, warning(base, bad));
    loop {
        retry.failed(env.now(), warning.clone());
        env.sleep(TICK).await;
        let journal = client.describe(RPC_DEADLINE).await;
        if journal.is_ok_and(|journal| journal.base.as_ref() != Some(base))
            || (earlier_starts(client, base).await).is_ok_and(|starts| starts != bad.candidates)
        {
            return;
        }
    }
}

fn warning(base: &Base, bad: &BadBase) -> Warning {
    let (effect, remedy) = match &bad.start {
        Some(start) => (
            format!(
                "so full syncs start at offset {}, and the nodes trim nothing",
                start.as_ref().map_or(Offset::ZERO, Base::at)
            ),
            "Then run `redoubt compact`.",
        ),
        None => ("and no earlier base leads to it".to_owned(), NO_START),
    };
    let cause = format!("at offset {}, {}, {effect}", base.at(), bad.refused);
    Warning::new(Topic::BadBase, cause, format!("{MEND_KEY} {remedy}"))
}

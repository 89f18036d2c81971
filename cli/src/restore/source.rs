//! Opens the journal that a restore or an export reads, on the nodes or in an archive.

use super::choose::{Choice, Wish};
use super::replaced;
use crate::args::{OldData, Source};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::{archive, output};
use redoubt_archive::{Archive, ArchiveError, Contents, Focus, Span};
use redoubt_client::{Client, ClientError, Reason};
use redoubt_dataset::Dataset;
use redoubt_env::Env;
use redoubt_replay::restore::into_live::Past;
use redoubt_replay::{Moment, ScratchConfig};
use redoubt_types::{ClusterId, JournalName, WallTime};

/// The remedy for a wrong choice.
const NAME_ONE: &str = "--cluster CLUSTER-ID names one";

/// A journal that can be read.
pub(super) struct Opened {
    pub(super) client: Client,
    /// The time at which its archive ends. It is `None` on the nodes.
    pub(super) end: Option<WallTime>,
}

/// Opens `source`. If the archive has several clusters and `source` names none, `wish` chooses. `moment` is the only one that the caller will restore, if it knows that.
pub(super) async fn open(
    env: &Env,
    (source, old_data): (Source, OldData),
    (wish, moment): (&Wish, Option<Moment>),
    scratch: &ScratchConfig,
) -> Result<Opened, Failure> {
    let Some(url) = source.archive.clone() else {
        let client = archive::reader(env, source).await?;
        refuse_dataset(env, &client).await?;
        if let Some(moment) = moment {
            crate::age::refuse_old(env, &client, moment, old_data).await?;
        }
        return Ok(Opened { client, end: None });
    };
    let (store, journal) = (archive::at(env, &url)?, &source.journal);
    let (cluster, choice) = match source.cluster {
        Some(cluster) => (cluster, None),
        None => {
            let choice = choose_cluster(env, &store, journal, wish).await?;
            (choice.chosen[0].last.cluster, Some(choice))
        }
    };
    let focus = match moment {
        None => Focus::Any,
        Some(Moment::Tail) => Focus::Newest,
        Some(Moment::Offset(at)) => Focus::Offset(at),
        Some(Moment::Txid(txid)) => Focus::Transaction(txid.get()),
        Some(Moment::Time(time)) => Focus::Time(time),
    };
    let (client, last) = open_archived(env, &store, cluster, journal, focus).await?;
    let mut moment = Moment::Tail;
    if let Wish::At(time) = wish {
        crate::age::refuse_early_end(last.captured, *time, old_data)?;
        moment = Moment::Time(*time);
    }
    if let Some(choice) = choice.filter(|choice| choice.follows_another) {
        let past = Past::of_journal(env, &client, moment).await?;
        replaced::refuse_incomplete(env, &choice, &past, scratch, NAME_ONE).await?;
    }
    let end = Some(last.captured);
    Ok(Opened { client, end })
}

/// Returns a choice of exactly one archive.
async fn choose_cluster(
    env: &Env,
    store: &Archive,
    journal: &JournalName,
    wish: &Wish,
) -> Result<Choice, Failure> {
    let mut journals = store.journals().await?;
    journals.retain(|(_, name)| name == journal);
    let all = store.overview_of(journals).await?;
    let choice = replaced::choose(env, store, all, wish, NAME_ONE).await?;
    match &choice.chosen[..] {
        [_] => Ok(choice),
        [] if !choice.ignored.is_empty() => Err(Failure::failed(format!(
            "no archive here has the writes of the target's current master. Leave out --archive, or name the journal that the saved \
             server has left with --cluster:\n{}",
            archive::describe_all(&choice.ignored)
        ))),
        [] if store
            .shards_of(journal.as_str())
            .await
            .is_ok_and(|shards| !shards.is_empty()) =>
        {
            Err(dataset_failure(journal))
        }
        // The search explains what the place holds instead.
        [] => {
            store.find(None, journal).await?;
            Err(ArchiveError::Nothing(format!("{} for journal {journal}", store.url())).into())
        }
        several => Err(Failure::failed(format!(
            "there are archives of several clusters; choose one with --cluster:\n{}",
            archive::describe_all(several)
        ))),
    }
}

/// Returns a client of one archived journal, and the header of its newest object.
pub(super) async fn open_archived(
    env: &Env,
    store: &Archive,
    cluster: ClusterId,
    journal: &JournalName,
    focus: Focus,
) -> Result<(Client, Span), Failure> {
    let archived = store.journal_archive(cluster, journal);
    let contents = match Contents::list_for(&archived, Focus::Newest).await {
        Ok(contents) => contents,
        Err(error @ ArchiveError::Nothing(_)) => {
            let advice = "`redoubt archive list` shows the archived clusters";
            return Err(Failure::failed(format!("{error}: {advice}")));
        }
        Err(error) => return Err(error.into()),
    };
    if let Some(base) = contents.base_after_end(&archived).await? {
        output::note(&format!(
            "warning: the archived stream of journal {journal} ends at offset {}, before its newest base at {base}. So newer writes \
             existed, and can't be restored: see `redoubt archive verify`",
            contents.last.end.at
        ));
    }
    let client = archive::client_in(env, store, Some(cluster), journal.clone(), focus).await?;
    Ok((client, contents.last))
}

/// Refuses the name of a dataset in place of a journal's. The caller's own request reports any other problem.
async fn refuse_dataset(env: &Env, client: &Client) -> Result<(), Failure> {
    let name = client.journal();
    if !name.is_default()
        && let Err(ClientError::Refused {
            reason: Reason::UnknownJournal,
            ..
        }) = client.describe(REQUEST_TIMEOUT).await
    {
        let nodes = client.of_journal(&JournalName::default());
        let map = Dataset::new(env, &nodes, name.as_str()).map().await;
        if map.is_ok_and(|map| !map.shards.is_empty()) {
            return Err(dataset_failure(name));
        }
    }
    Ok(())
}

fn dataset_failure(name: &JournalName) -> Failure {
    Failure::failed(format!(
        "{name} is a sharded dataset, not a journal. Use `redoubt restore --dataset {name}` or `redoubt shards export {name}`, or name \
         one shard, as in --journal {name}-1"
    ))
}

//! Reads this cell's server for another replay's compaction, and learns whether that server is right.

use super::candidates::Candidate;
use super::compactor::Compactor;
use super::error::CompactionError;
use super::inspect::{Inspector, unchanged_stamp};
use super::notes::{Answer, Fork, Offer, Others, Request, Step};
use super::servers::{fork, live_error, servers};
use crate::config::{CHILD_POLL_EVERY, HOLD_POLL_EVERY, NOTES_PAUSE};
use redoubt_env::simulation;

/// The longest reason in an answer, in characters. The leader limits a note's size.
const REASON_CHARS_MAX: usize = 500;

/// Offers a server, and answers one request after the other, for ever.
pub(super) async fn run(compactor: &Compactor) {
    let (notes, env) = (&compactor.notes, &compactor.shared.env);
    let (mut others, mut last_id) = (notes.others.subscribe(), None);
    loop {
        let mut server = servers(&compactor.shared).witness();
        let is_former_standby =
            |it: &&mut Candidate| it.is_master && compactor.shared.registry().has_fed(&it.address);
        if let Some(master) = server.as_mut().filter(is_former_standby) {
            // The promotion has changed the server's stamp. After a failover, the server will return to this replay.
            compactor.standby().qualified = None;
            master.own_links = vec![master.address.clone()];
        }
        let offer = server.as_ref().map(|server| match server.is_master {
            true => Offer::Master,
            false if compactor.standby().qualified.is_some() => Offer::QualifiedStandby,
            false => Offer::Standby,
        });
        notes.write(|note| note.offer = offer);
        let is_new = |request: &Request| {
            (request.witness, request.step) == (notes.holder.get(), Step::Prepare)
                && Some(request.id) != last_id
        };
        let request = requests(&others.borrow_and_update()).find(is_new);
        let Some(Request { id, .. }) = request else {
            let _unchanged = env.timeout(NOTES_PAUSE, others.changed()).await;
            continue;
        };
        last_id = Some(id);
        let witness = Witness { compactor, id };
        let answering = async {
            let server = server.ok_or(CompactionError::NoReplica)?;
            witness.answer(&server).await
        };
        let is_withdrawn = async { others.wait_for(|it| witness.step(it).is_none()).await.is_ok() };
        tokio::select! {
            biased;
            answered = answering => if let Err(error) = answered {
                witness.say(Answer::Failed(error.to_string().chars().take(REASON_CHARS_MAX).collect()));
            },
            _ = is_withdrawn => witness.say(Answer::Failed("the request has not reached it".to_owned())),
        }
    }
}

fn requests(others: &Others) -> impl Iterator<Item = Request> {
    others.values().filter_map(|note| note.request)
}

/// The work on the request `id`.
struct Witness<'a> {
    compactor: &'a Compactor,
    id: u64,
}

impl Witness<'_> {
    fn step(&self, others: &Others) -> Option<Step> {
        Some(requests(others).find(|request| request.id == self.id)?.step)
    }

    fn say(&self, answer: Answer) {
        let notes = &self.compactor.notes;
        notes.write(|note| note.answer = Some((self.id, answer)));
    }

    async fn answer(&self, server: &Candidate) -> Result<(), CompactionError> {
        let Compactor { shared, config, .. } = self.compactor;
        let (env, mut others) = (&shared.env, self.compactor.notes.others.subscribe());
        self.compactor.describe().await?;
        if servers(shared)
            .witness()
            .is_none_or(|it| it.address != server.address)
        {
            return Err(CompactionError::NoReplica);
        }
        let mut inspector = Inspector::connect(shared, config, server).await?;
        let (before, from) = loop {
            let inspection = inspector.inspect().await?;
            self.say(if inspection.has_child {
                Answer::Busy
            } else {
                Answer::Ready
            });
            let _unchanged = env.timeout(CHILD_POLL_EVERY, others.changed()).await;
            if let Some(Step::Fork(from)) = self.step(&others.borrow_and_update()) {
                break (inspection, from);
            }
        };
        // A full sync after the fork would qualify the server, but not its RDB.
        let was_qualified = self.compactor.qualifies(before.stamp.as_ref().ok());
        while inspector.offset().await?.get() < from {
            env.sleep(HOLD_POLL_EVERY).await;
        }
        let forked = fork(shared, config, server, before.identity.announced_version()).await?;
        let fork = Fork {
            run_id: before.identity.run_id.to_string(),
            replid: forked.replid.to_string(),
            at: forked.at.get(),
        };
        self.say(Answer::Forked(fork.clone()));
        let live = forked.read(None).await;
        let live = live.map_err(|error| live_error(shared, server, error))?;
        let stamp = unchanged_stamp(shared, config, server, before.stamp.ok()).await;
        let evidence = (self.compactor).evidence(&live.content, stamp.as_ref().filter(|_| was_qualified));
        if !evidence.is_qualified {
            self.compactor.standby().qualified = None;
        }
        self.say(Answer::Read(fork, evidence));

        let has_result = |others: &Others| matches!(self.step(others), Some(Step::Matches | Step::Differs));
        let result = others
            .wait_for(has_result)
            .await
            .ok()
            .and_then(|it| self.step(&it));
        if result == Some(Step::Matches) {
            self.compactor.standby().qualified = stamp;
            self.compactor.record_compaction_match(server);
            return Ok(());
        }
        simulation::reached("a witness differs from the journal");
        self.compactor.standby().qualified = None;
        match server.is_master {
            true => self.compactor.record_difference(server, &live, None),
            false => tracing::error!(
                "{server} differs from the journal at offset {}: it gets a full sync",
                live.at
            ),
        }
        (server.own_links.iter()).for_each(|address| shared.mark_differing(address, true));
        Ok(())
    }
}

//! Carries an administrator's questions to a shard's master, and tells that master about its journal's disk space.

use crate::client::Client;
use crate::error::WriterError;
use crate::fault::NodeFault;
use crate::refusal::Refusal;
use redoubt_proto::v1;
use redoubt_shards::{Answer, Question, wire};
use redoubt_types::Epoch;
use std::time::Duration;

/// A journal's disk space on its leader's node, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalSpace {
    /// The disk quota.
    pub quota: Option<u64>,
    /// The size of the editlogs and bases.
    pub used: u64,
    /// The size of the newest base and of the stream after it.
    pub needed: u64,
    /// The free space of the disk, if it is known.
    pub free: Option<u64>,
}

impl Client {
    /// Returns this journal's disk space.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn space(&self, deadline: Duration) -> Result<JournalSpace, WriterError> {
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let (journal, mut service) = (self.inner.journal.clone(), nodes.shard_masters(node)?);
            let rpc = service.get_space(v1::GetShardRequest { cluster_id, journal });
            let response = nodes.call(timeout, rpc).await?;
            Refusal::check(&response.refused)?;
            Ok(JournalSpace {
                quota: response.quota_bytes,
                used: response.used_bytes,
                needed: response.needed_bytes,
                free: response.free_bytes,
            })
        };
        self.call_leader(deadline, send).await
    }

    /// Asks the master of this shard.
    ///
    /// # Errors
    /// When no master takes the question, the master refuses it, or no answer comes within `deadline`.
    pub async fn ask_master(&self, question: &Question, deadline: Duration) -> Result<Answer, WriterError> {
        // This request finds the leader. The next one would wait long for a silent node.
        self.space(deadline).await?;
        let nodes = &self.inner.nodes;
        let send = |node, cluster_id, timeout| async move {
            let request = v1::AskMasterRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                question: Some(wire::question_to(question)),
            };
            let mut service = nodes.shard_masters(node)?;
            let response = nodes.call(timeout, service.ask_master(request)).await?;
            let answer = wire::answer_from(response.answer.unwrap_or_default());
            let answer = answer
                .ok_or_else(|| NodeFault::new("the node sent an invalid answer from the shard's master"))?;
            Refusal::check(&response.refused).map(|()| answer)
        };
        self.call_leader_within(deadline, deadline, send).await
    }

    /// Delivers the master's answer to the question with this id, and waits for up to a second for the next question and its id.
    ///
    /// # Errors
    /// When the record's master has another epoch, or the leader does not respond within `deadline`.
    pub async fn next_question(
        &self,
        epoch: Epoch,
        answer: Option<(u64, Result<Answer, String>)>,
        deadline: Duration,
    ) -> Result<Option<(u64, Question)>, WriterError> {
        let (nodes, answer) = (&self.inner.nodes, &answer);
        let send = |node, cluster_id, timeout| async move {
            let request = v1::NextQuestionRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                epoch: epoch.get(),
                id: answer.as_ref().map_or(0, |(id, _)| *id),
                answer: answer.as_ref().map(|(_, answer)| wire::answer_to(answer)),
            };
            let mut service = nodes.shard_masters(node)?;
            let rpc = service.next_question(request);
            let response = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?;
            let question = response.question.and_then(wire::question_from);
            Ok(question.map(|it| (response.id, it)))
        };
        self.call_leader(deadline, send).await
    }
}

//! Keeps the names that earlier releases exported. New code must not use them.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

use crate::{CompactionReport, WriterError};
use redoubt_types::HolderId;
use redoubt_types::warning::{Topic, Warning};
use std::time::Duration;

#[deprecated]
pub use crate::{
    CompactionReport as FoldReport, CompactionStatus as FoldStatus, EventKind as Happened,
    ReplayResponse as ReplayAnswer,
};

impl crate::Cell {
    #[deprecated = "use `details` and `CellDetails::warning`"]
    pub fn warning(&self, topic: Topic) -> Option<&String> {
        self.warnings.iter().find(|text| Topic::of(text) == topic)
    }
}

impl crate::Appender {
    #[deprecated = "use `has_space`"]
    pub fn has_room(&self) -> bool {
        self.has_space()
    }
}

impl crate::Client {
    #[deprecated = "use `report_as_replay`"]
    pub async fn report_replay(
        &self,
        replay: &str,
        replicas: &[crate::ReplicaReport],
        differing: &[String],
        warnings: &[String],
    ) -> crate::ReplayResponse {
        let warnings = Vec::from_iter(warnings.iter().map(|text| Warning::of_older_peer(text)));
        self.report_as_replay(replay, replicas, differing, &warnings)
            .await
    }

    #[deprecated = "use `report_compaction`"]
    pub async fn offer_compaction_at_rest(
        &self,
        replay: &str,
        holder: HolderId,
        load: (u32, bool),
        report: &CompactionReport,
        differing: &[String],
        deadline: Duration,
    ) -> Result<bool, WriterError> {
        let answer = self.report_compaction(replay, holder, load, (report, None), differing, deadline);
        Ok(answer.await?.is_assigned)
    }

    #[deprecated = "use `report_compaction`"]
    pub async fn offer_compaction(
        &self,
        replay: &str,
        holder: HolderId,
        load: u32,
        report: &CompactionReport,
        differing: &[String],
        deadline: Duration,
    ) -> Result<bool, WriterError> {
        self.offer_compaction_at_rest(replay, holder, (load, false), report, differing, deadline)
            .await
    }

    #[deprecated = "use `report_compaction`"]
    pub async fn offer_fold(
        &self,
        replay: &str,
        holder: HolderId,
        load: u32,
        report: &CompactionReport,
        differing: &[String],
        deadline: Duration,
    ) -> Result<bool, WriterError> {
        self.offer_compaction(replay, holder, load, report, differing, deadline)
            .await
    }
    #[deprecated = "use `upload_base`"]
    pub async fn give_base(
        &self,
        base: &redoubt_types::Base,
        path: &std::path::Path,
        rate: Option<std::num::NonZeroU64>,
        progress: impl FnMut(String) + Send,
    ) -> Result<(), crate::NoMajority> {
        self.upload_base(base, path, rate, progress).await
    }
    #[deprecated = "use `survey`"]
    pub async fn status_with_vitals(
        &self,
        journal: &redoubt_types::JournalName,
    ) -> (
        Vec<(String, Result<crate::NodeStatus, crate::ClientError>)>,
        crate::VitalsByNode,
    ) {
        let survey = self.survey(journal).await;
        (survey.responses, survey.vitals)
    }
}

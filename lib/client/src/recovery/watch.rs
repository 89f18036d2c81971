//! Chooses the cluster of a proxy or a replay, and tells the program when that choice no longer holds (H26).

use super::Recovery;
use crate::client::{Client, ClientConfig, bound_clusters};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::{ClusterId, JournalName};
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// A host starts its node and its cell together, so a new program looks more often while an answer is missing.
const EARLY_LOOK_EVERY: Duration = Duration::from_millis(200);
const EARLY_FOR: Duration = Duration::from_secs(30);

/// Keeps a program that has no `cluster` setting out of the old cluster.
#[derive(Debug)]
pub struct RecoveryWatch {
    client: Client,
    cluster: Option<ClusterId>,
}

impl RecoveryWatch {
    /// Looks at all endpoints once. A silent node delays this by a second.
    pub async fn begin(env: &Env, endpoints: &[String], journal: &JournalName) -> RecoveryWatch {
        let config = ClientConfig {
            endpoints: endpoints.to_vec(),
            journal: journal.clone(),
            cluster: None,
        };
        let client = Client::new(env.clone(), config);
        let answers = client.first_descriptions(journal).await;
        let recovery = Recovery::in_answers(&answers);
        if let Some(recovery) = &recovery {
            tracing::warn!(
                "{recovery}: this program uses the recovered cluster, and `redoubt health` has the remedy"
            );
        }
        // The old nodes may return later.
        let alone = answers.first().map(|(_, found)| found).filter(|first| {
            first.lineage.recovered_in(first.cluster).is_some()
                && answers.iter().all(|(_, found)| found.cluster == first.cluster)
        });
        let cluster = recovery.map(|it| it.cluster).or(alone.map(|it| it.cluster));
        lock(bound_clusters()).extend(cluster);
        RecoveryWatch { client, cluster }
    }

    /// Returns the recovered cluster that the program must use, if there is one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Waits until the endpoints show a recovery whose cluster is not [`RecoveryWatch::cluster`], or a rejoin. The program may be bound to the old
    /// cluster then, so it must start again.
    pub async fn wait_for_successor(&self) -> Recovery {
        let env = &self.client.inner.env;
        let (began, mut lacks_answer) = (env.now(), true);
        loop {
            let is_early = lacks_answer && env.now().since(began) < EARLY_FOR;
            env.sleep(if is_early { EARLY_LOOK_EVERY } else { LOOK_EVERY })
                .await;
            let answers = self.client.describe_all(self.client.journal()).await;
            lacks_answer = answers.len() < self.client.nodes();
            // The program may have met the former id between two looks.
            let is_rejoin =
                |id: &ClusterId| lock(bound_clusters()).iter().any(|bound| id.is_rejoin_of(*bound));
            if let Some(cluster) = answers.iter().map(|(_, found)| found.cluster).find(is_rejoin) {
                return Recovery {
                    cluster,
                    old_nodes: Vec::new(),
                };
            }
            if let Some(recovery) =
                Recovery::in_answers(&answers).filter(|it| Some(it.cluster) != self.cluster)
            {
                return recovery;
            }
        }
    }
}

//! Injects the requests of a faulty compactor. The nodes must refuse each of its bases.

use super::Injection;
use crate::check::facts;
use crate::cluster::addresses;
use crate::cluster::admin::DEADLINE;
use crate::machine;
use crate::simulation::fail;
use bytes::Bytes;
use redoubt_rdb::RdbReader;
use redoubt_types::{Base, BaseChecksum, BaseName, Chain};
use std::time::Duration;

const CHUNK_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Flaw {
    OnOneNode,
    OtherHistory,
    DamagedBytes,
    /// The base is offered as the beginning of a journal that has data.
    Adoption,
}

impl Injection {
    /// Offers a base at the journal's tail that is right, except for one flaw.
    pub(super) async fn offer_wrong_base(&mut self) -> Option<()> {
        let (env, journal) = (&self.cluster.env, self.journal);
        let _admin = self.cluster.admin.lock().await;
        let (client, nodes) = (journal.client(env), addresses(journal.members));
        let described = client.describe(DEADLINE).await.ok()?;
        let (position, replid) = (described.position, described.lineage.last().replid);
        // The record follows the journal a moment later.
        let recorded = async {
            while !journal.record.lock().range().contains(&position.tail.get()) {
                env.sleep(Duration::from_millis(1)).await;
            }
        };
        env.timeout(Duration::from_millis(100), recorded).await.ok()?;
        let dataset = journal.record.lock().dataset_at(position.tail.get()).ok()?;
        if nodes.len() < 3 || position.groups == 0 {
            return None;
        }
        let mut rdb = dataset.to_rdb(replid, position.tail.get(), position.db.get());
        let mut reader = RdbReader::new();
        let summary = reader
            .feed(&rdb)
            .and_then(|_| reader.finish())
            .expect("the model writes valid files");
        let mut base = Base {
            name: BaseName {
                at: position.tail,
                checksum: BaseChecksum::default().extend(&rdb).get(),
            },
            replid,
            chain: position.tail_chain,
            groups: position.groups,
            db: position.db,
            captured: journal.record.lock().captured,
            bytes: rdb.len() as u64,
            rdb_version: 10,
            server: "redis 7.0.15".to_owned(),
            keys: dataset.keys().len() as u64,
            digest: summary.digest.to_u128(),
        };
        let flaw = self.random.pick(&[
            Flaw::OnOneNode,
            Flaw::OtherHistory,
            Flaw::DamagedBytes,
            Flaw::Adoption,
        ]);
        self.begin(&format!(
            "{} is offered a base with the flaw {flaw:?}",
            journal.name
        ));
        match flaw {
            Flaw::OnOneNode => {}
            Flaw::OtherHistory => base.chain = base.chain.extend(b"other"),
            Flaw::DamagedBytes => rdb[self.random.below(base.bytes as usize)] ^= 1,
            Flaw::Adoption => (base.chain, base.groups) = (Chain::behind_adopted(base.name.checksum), 0),
        }
        facts::note_offered_base(base.name, flaw == Flaw::OnOneNode);
        let rdb = Bytes::from(rdb);
        for node in &nodes[..if flaw == Flaw::OnOneNode { 1 } else { nodes.len() }] {
            let open = |from: u64| {
                let chunks = rdb[from as usize..].chunks(CHUNK_BYTES);
                let (sender, receiver) = tokio::sync::mpsc::channel(chunks.len() + 1);
                chunks.for_each(|chunk| drop(sender.try_send(Ok(rdb.slice_ref(chunk)))));
                receiver
            };
            let _may_be_refused = env.timeout(DEADLINE, client.put_base(node, &base, open)).await;
        }
        let committed = match flaw {
            Flaw::Adoption => client.adopt_base(&base, described.writer.epoch?, DEADLINE).await,
            _ => {
                client
                    .commit_base(&base, described.base.map(|it| it.name), DEADLINE)
                    .await
            }
        };
        match committed {
            Ok(()) => fail(&format!(
                "a wrong base is committed: {} has the flaw {flaw:?}",
                base.name
            )),
            Err(error) => tracing::info!("the base is refused: {error}"),
        }
        machine::count("a wrong base is refused");
        Some(())
    }
}

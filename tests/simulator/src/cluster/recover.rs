//! Takes the steps of `redoubt recover --force-new-cluster` on a stopped node's disk.

use super::programs::{DIR, DISK_BYTES};
use super::{Cluster, Node};
use crate::check::{durable, facts};
use crate::machine::process;
use crate::simulation::fail;
use redoubt_env::Env;
use redoubt_journal::recover::{Survivor, SurvivorError, probe_members};
use redoubt_journal::verify::NamedCopy;
use redoubt_types::{ClusterId, JournalName};
use std::path::Path;
use tokio::sync::oneshot;

/// A node that has become a cluster of its own.
pub(crate) struct NewCluster {
    pub(crate) id: ClusterId,
    /// The former state of the journal `default`.
    pub(crate) survivor: Survivor,
    /// The named journals of which the node had a copy.
    pub(crate) named: Vec<JournalName>,
}

/// The guards that the command applies.
#[derive(Clone, Copy)]
pub(crate) enum Guards {
    /// The directory is a copy that is only read.
    None,
    /// The command needs the journals' bases. It reaches no other node.
    Bases,
    /// The command also asks the other members, and reaches them.
    BasesAndMembers,
}

impl Cluster {
    /// Returns `None` if the command refuses.
    pub(crate) async fn make_new_cluster(&self, node: Node, guards: Guards) -> Option<NewCluster> {
        node.disk.get().mark_troubled();
        // The command runs on a host that no fault hits.
        let ((host, name), (done, recovered)) = (self.new_host("recover"), oneshot::channel());
        process::start(&name, host, &node.disk.get(), |env, _| {
            Box::pin(async move {
                if matches!(guards, Guards::BasesAndMembers) && may_have_members(&env).await {
                    return Ok(());
                }
                let accepts_loss = matches!(guards, Guards::None);
                let mut recovered = recover(&env, node, accepts_loss);
                // A failed command may have changed the directory. Its error says to run it again.
                while matches!(&recovered, Some(Err(error)) if format!("{error:?}").contains("No space")) {
                    node.disk.get().files.set_capacity(Some(DISK_BYTES));
                    recovered = recover(&env, node, accepts_loss);
                }
                done.send(recovered)
                    .map_err(|_| "the director is gone".to_owned())
            })
        });
        let recovered = recovered.await.ok()??;
        durable::allow_voters(1);
        Some(recovered.unwrap_or_else(|error| fail(&format!("a node can't be recovered: {error}"))))
    }
}

async fn may_have_members(env: &Env) -> bool {
    let Ok(survivor) = Survivor::of(env, Path::new(DIR), &mut drop) else {
        return true;
    };
    let live = probe_members(std::slice::from_ref(env), env, &[&survivor]).await;
    !(live.answering.is_empty() && live.unknown.is_empty())
}

fn recover(env: &Env, node: Node, accepts_loss: bool) -> Option<Result<NewCluster, SurvivorError>> {
    let (dir, address) = (Path::new(DIR), node.address());
    let survivor = Survivor::of(env, dir, &mut drop).ok()?;
    let copies = NamedCopy::all_in(env, dir).ok()?.into_iter().filter_map(|copy| {
        let found = Survivor::of(&copy.env, &copy.dir, &mut drop).ok()?;
        found.began_as.map(|began_as| (copy, found, began_as))
    });
    let copies = Vec::from_iter(copies);
    let lacks_base = |found: &Survivor| found.lacks_base.is_some();
    if !accepts_loss && (lacks_base(&survivor) || copies.iter().any(|(_, found, _)| lacks_base(found))) {
        return None;
    }
    let convert = || {
        let mut named = Vec::new();
        for (copy, found, began_as) in copies {
            facts::note_recovery(began_as, found.renew_copy(&copy, &address)?);
            named.push(copy.name);
        }
        let id = survivor.make_new_cluster(env, dir, &address)?;
        Ok(NewCluster { id, survivor, named })
    };
    Some(convert())
}

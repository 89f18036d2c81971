//! Lets a node take the place that a new journal has kept for it while the node was away.
//!
//! Such a place is a *placeholder*: a voter with an id that no copy has yet. The node's copy could replace it by a change of members, but
//! that needs a quorum. If one of the two real voters lost its disk first, the journal would never elect a leader again.
//!
//! So the node creates its copy with the placeholder's id. A copy that is lost and created again must not get that id a second time, because
//! it has forgotten its votes (H6). An empty file in the node's own directory therefore records each claim, before the copy exists.

use crate::config::{CopyConfig, NodeError};
use crate::storage::Storage;
use redoubt_env::files::Mode;
use redoubt_types::{ClusterId, NodeId};
use std::io::ErrorKind;
use std::path::Path;

/// Returns the id of the placeholder for `node`, which is a voter of `default` in `cluster`. A recovered node has another cluster id, so it
/// claims no place in a journal of its old cluster.
pub(super) fn id_for(cluster: ClusterId, node: NodeId) -> NodeId {
    let mask = u128::from_le_bytes(*cluster.as_bytes()) as u64;
    NodeId::new(node.get() ^ mask).unwrap_or(node)
}

/// Replaces a closed copy that has never joined its journal by one with the `id`, unless this node has done so before. Blocks.
pub(super) fn claim(node_dir: &Path, number: u64, copy: &CopyConfig, id: NodeId) -> Result<(), NodeError> {
    let (files, config) = (copy.env.files(), &copy.config);
    let record = match files.open(&node_dir.join(format!("claimed.{number}")), Mode::CreateNew) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        created => created.and_then(|file| file.sync_data()),
    };
    let removed = record
        .and_then(|()| files.sync_dir(node_dir))
        .and_then(|()| super::copy_dirs::remove(&**files, &config.dir));
    removed.map_err(|error| NodeError::Storage(error.to_string()))?;
    redoubt_env::simulation::reached("a node claims its placeholder");
    Ok(Storage::format_as(
        &copy.env,
        &config.dir,
        &config.name,
        id,
        config.storage,
    )?)
}

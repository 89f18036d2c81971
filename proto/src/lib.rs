//! The wire of Redoubt: `redoubt.v1`, generated from the .proto files beside this crate, and the conversions
//! between its messages and the nouns of `redoubt_types`.

/// Messages and services of `redoubt.v1`.
#[allow(
    missing_docs,
    clippy::all,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "generated"
)]
pub mod v1 {
    tonic::include_proto!("redoubt.v1");
}

/// All of them as descriptors, for who asks a server what it understands.
pub const DESCRIPTORS: &[u8] = tonic::include_file_descriptor_set!("redoubt");

/// [`v1::ReplicaReport::state`] of a running server that is being adopted: until the journal has its dataset, nothing is durable.
pub const ADOPTING: &str = "adopting";
/// That state from then on, until a proxy serves.
pub const ADOPTED: &str = "adopted";

/// How the `user-agent` of an administrator's command begins. Nodes record the reads of such a caller, whatever its certificate.
pub const ADMIN_USER_AGENT: &str = "redoubt-admin";

mod codec;
mod convert;

pub use codec::{RoomyCodec, RoomyEncoder};
pub use convert::{
    InvalidField, base, base_from, base_name, base_name_from, cluster_id, epoch, holder, lineage_from,
    lineage_step, lineage_step_from, lineage_to, node_id, quota, quota_from, replid, run_id,
};

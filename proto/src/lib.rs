//! Redoubt's gRPC API `redoubt.v1`, generated from this crate's .proto files, and the conversions between its messages and the types of
//! `redoubt_types`.

/// Messages and services of `redoubt.v1`.
#[allow(
    missing_docs,
    clippy::all,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "generated"
)]
pub mod v1 {
    include!("../generated/redoubt.v1.rs");
}

/// The descriptors of all messages and services, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/redoubt.bin");

/// The [`v1::ReplicaReport::state`] of a running server that is being adopted. None of the server's data is durable until the journal has
/// stored the server's dataset.
pub const ADOPTING: &str = "adopting";
/// The state of an adopted server after the journal has stored the server's dataset. The state lasts until a proxy serves clients.
pub const ADOPTED: &str = "adopted";

/// The prefix of the `user-agent` that an administrator's command sends. A node's audit log records even the reads of such a caller,
/// regardless of its certificate.
pub const ADMIN_USER_AGENT: &str = "redoubt-admin";

pub mod checksum;
pub mod closed;
mod codec;
mod convert;
pub mod lanes;
pub mod region;
pub mod reports;
pub mod settings;
pub mod zone;

pub use codec::{PreallocatingCodec, PreallocatingEncoder};
pub use convert::{
    InvalidField, base, base_chunk, base_from, base_name, base_name_from, cluster_id, epoch, holder,
    known_steps, lineage_after, lineage_from, lineage_step, lineage_step_from, lineage_to, node_id, position,
    quota, quota_from, refusal, replid, required, run_id, session, session_from,
};

//! Defines the flags of each optional job of the replay.

pub(crate) mod archive;
pub(crate) mod client_mode;
pub(crate) mod compact;
pub(crate) mod tls;

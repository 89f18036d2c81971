//! Authorizes access to a journal by certificate.
//!
//! This crate decides which role a certificate grants, and which methods of a journal node each role may call. A method without a rule
//! requires the admin role. The crate uses nothing from gRPC except the method names.
//!
//! The crate also provides the protections that all ports share. It enforces connection [`limits`], reloads credentials, and hides
//! credentials in messages.

mod access;
mod authority;
mod caller;
mod flags;
pub mod limits;
mod log_limit;
mod port_roles;
mod redact;
mod reloads;
mod renewal;

pub use access::needed;
pub use authority::{Authority, AuthorityError, Pem, Subject};
pub use caller::{Caller, Role};
pub use flags::ClusterTls;
pub use log_limit::PacedLog;
pub use port_roles::{ClientRole, PortRoles};
pub use redact::redact;
pub use reloads::Reloads;

//! Who may do what to a journal, by certificate.
//!
//! Decides which role a certificate gives, and what each role may ask of a journal node. Promises that a method nobody thought of is for
//! administrators alone. Knows nothing of gRPC but the names of methods.
//!
//! Also holds what protects every port alike: connection [`limits`], reloading of credentials, and hiding them in messages.

mod access;
mod authority;
mod caller;
mod flags;
pub mod limits;
mod paced;
mod port_roles;
mod redact;
mod reloads;

pub use access::needed;
pub use authority::{Authority, AuthorityError, Pem, Subject};
pub use caller::{Caller, Role};
pub use flags::ClusterTls;
pub use paced::PacedLog;
pub use port_roles::{ClientRole, PortRoles};
pub use redact::redact;
pub use reloads::Reloads;

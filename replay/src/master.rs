//! Acts as the master of stock replicas, over PSYNC.

mod accept;
mod breaks;
mod budget;
mod counters;
mod failing;
mod full_sync;
mod hold;
mod link;
mod login;
mod password;
mod ports;
mod registry;
mod reloads;
mod report;
mod save;
mod shared;
mod starts;

pub(crate) use accept::accept;
pub(crate) use hold::Hold;
pub(crate) use link::handshake;
pub(crate) use login::report_missing_password;
pub(crate) use password::PortPassword;
pub use ports::refuse_open_port;
pub(crate) use ports::{checks_login, exposures, listen_on, listen_with_tls};
pub(crate) use registry::Follower;
pub(crate) use report::{report, warnings};
pub(crate) use save::Saver;
pub(crate) use shared::{Shared, Span};

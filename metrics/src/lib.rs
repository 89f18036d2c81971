//! What monitoring reads of a program: `GET /metrics`, in the Prometheus text format, and what else it answers there.
//!
//! Promises that nothing is counted for it beforehand: a [`Page`] is made when somebody asks, of the state that is there then. What
//! stands on it is each program's to say. There is nothing global, so that several programs can run in one process.

mod page;
mod serve;
mod token;

pub use page::{Page, Value};
pub use serve::{Answer, Place, serve, serve_with};

//! Keeps the operator's lease and its key-value state in the named journal `operator`.
//!
//! The acting operator is that journal's writer. The writer's lease serves as the operator's lease, and the journal refuses appends from an
//! older epoch, so no second consensus is needed. Each commit is one Redis transaction, which `redoubt tail` and `redoubt export` can read:
//!
//! ```text
//! MULTI  SET redoubt-store:format 1  SET redoubt-store:epoch 1798180329000  EXEC    an operator takes the lease
//! MULTI  SET task/7 {…}  EXEC                                                       a commit
//! MULTI  DEL task/7  SET event/7 {…}  EXEC                                          another
//! ```
//!
//! No Redis server takes part, so the lease holder writes the journal's bases itself. `image` and `rdb` are pure.

mod lease;
mod writer;

mod image;
mod reader;

mod rdb;

pub use lease::Lease;
pub use reader::Reader;

use redoubt_types::JournalName;
use std::collections::BTreeMap;
use std::fmt::Display;

/// The name of the journal that holds the store.
pub const JOURNAL: &str = "operator";

/// Keys and their values.
pub type Entries = BTreeMap<String, String>;

/// Sets (`Some`) or deletes (`None`) a key.
pub type Change = (String, Option<String>);

/// Why the store can't be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The nodes did not answer, or refused. A later call may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The journal holds data that no operator wrote. The store does not change it.
    #[error(
        "journal {JOURNAL} holds data that no operator wrote ({0}): move that data to a journal of another name, and delete this one"
    )]
    Foreign(String),
    /// A later version of the operator wrote the store. The field names the format that it used.
    #[error("a newer operator wrote journal {JOURNAL} (in format {0}): upgrade this program")]
    Format(String),
    /// The lease has ended permanently.
    #[error("the operator's lease has ended: {0}")]
    Lost(String),
}

impl StoreError {
    fn cannot(verb: &str, why: impl Display) -> Self {
        StoreError::Unavailable(format!("can't {verb} journal {JOURNAL}: {why}"))
    }
}

#[expect(clippy::expect_used, reason = "the name is a constant")]
fn journal_name() -> JournalName {
    JournalName::parse(JOURNAL).expect("a valid name")
}

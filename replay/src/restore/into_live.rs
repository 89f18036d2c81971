//! Restores a past dataset into a server or a sharded dataset that is in use. The restore connects as an ordinary client, so the target may
//! also be the proxy of a running cluster.
//!
//! No existing key is touched unless the user asks to replace keys. Each value is sent with `RESTORE`. Without the option `REPLACE`, the
//! server refuses that command if the key exists, so no concurrent write is lost. If the server already holds keys, the restore starts only
//! if the user says what to do with those keys. So past and current data are never mixed by accident.
//!
//! A restore can be interrupted at any moment and run again. During the restore, a marker key in the server holds the name of the dataset.
//! If a later run finds that marker, it treats the other keys as the work of the earlier run, and continues. A restore of named keys, a dry
//! run and a merge need no marker.
//!
//! In the order of the data: `checks` tries the target, `past` names the source, and `rdb_file` reads the built dataset in batches. `keys`,
//! `libraries` and `settings` turn it into commands, which `router` takes to the right masters. `merge` brings back the writes of a saved
//! server instead, from the point that `fork` finds. `touched` finds the conflicts that the values hide. `rewrite` writes a master's own values again.

mod changes;
mod checks;
mod compare;
pub(super) mod error;
mod fork;
mod keys;
mod libraries;
mod lines;
mod merge;
mod options;
mod outcome;
mod past;
mod rdb_file;
mod rewrite;
mod router;
mod session;
mod settings;
mod topology;
mod touched;

pub use error::GiveError;
pub use options::{Existing, MARKER_KEY, RestoreRequest, SettingCommand};
pub use outcome::Outcome;
pub use past::Past;
pub use rewrite::rewrite_keys;
pub use session::LiveRestore;

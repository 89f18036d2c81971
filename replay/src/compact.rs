//! Compacts the journal into a new base, while normal operation continues.
//!
//! A new base must equal a second server's data at the same offset, and one of the two servers must have seen only a base and the stream
//! (H19). That server is a *qualified* standby if there is one. Otherwise it is a temporary *scratch* server, which replicates the journal up
//! to that offset (H20). Either writes its RDB as a replica, because otherwise the RDB would lack the selected database.
//!
//! Only if the data matches, and a server loads the RDB, is the RDB uploaded to the nodes and committed as the base. If any step fails, the old base and all editlogs
//! are unchanged, and the temporary files are removed.
//!
//! | module | job |
//! |---|---|
//! | `schedule` | Waits until the leader picks this replay |
//! | `trial`, `remedy`, `error` | Find obstacles in advance; say how to mend each failure |
//! | `build` | Runs one compaction |
//! | `pair`, `witness`, `notes` | Read two cells' servers at one offset |
//! | `evidence`, `compactor` | Decide whether such a pair proves a base; remember whether the standby is qualified |
//! | `memory` | Checks that a scratch server fits, and otherwise reloads the standby |
//! | `choose`, `candidates`, `servers` | Select the live server that a scratch server is compared with |
//! | `inspect`, `live_replica` | Read a live server's state, and its dataset |
//! | `repair`, `findings` | Notice and repair a write that the stream does not reproduce; word the findings |

mod build;
mod candidates;
mod choose;
mod compactor;
mod error;
mod evidence;
mod findings;
mod inspect;
mod live_replica;
mod memory;
mod notes;
mod pair;
mod remedy;
mod repair;
mod schedule;
mod servers;
mod trial;
mod witness;

pub(crate) use repair::holds_replaced_values;
pub(crate) use schedule::run_compactions;

//! Fold: a new base, made off to the side.
//!
//! A *scratch* server of our own is fed the journal's base and the editlogs behind it over a replica link up to one exact offset
//! (H20), and writes its RDB while it is a replica still, or the selected database would be missing from it. What decides about that
//! RDB is a live server: it must say the same at the same offset (H19; a scratch server that is compared with itself proves
//! nothing). Only then is it given to the journal's nodes and made the journal's base. Whatever fails on the way, the old base and
//! every editlog are as they were, and nothing is left in the scratch server's place.
//!
//! In data-path order: whose turn it is ([`turn`]); which live server is read ([`candidates`], [`choose`]); what it holds, and
//! where ([`live`]); all of it together
//! ([`build`]); and the way to the nodes ([`give`]).

mod build;
mod candidates;
mod choose;
mod live;
mod tally;
mod turn;

pub(crate) use tally::FoldTally;
pub(crate) use turn::take_turns;

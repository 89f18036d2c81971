//! Runs the same random program on a plain server and through the proxy.
//!
//! `grammar` lists the commands. `values`, `special` and `generate` build a program, and `drive` runs it. `frame`, `match_replies`, `rules`
//! and `table` compare the replies.

pub(crate) mod busy;
pub(crate) mod drive;
pub(crate) mod frame;
pub(crate) mod generate;
pub(crate) mod grammar;
mod match_replies;
pub(crate) mod rules;
pub(crate) mod special;
pub(crate) mod table;
pub(crate) mod values;

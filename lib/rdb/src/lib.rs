//! Reads an RDB as a stream, checks that it is complete, and computes a digest of its *logical content*.
//!
//! A base is trusted only if its RDB checksum is correct, its structure is complete, and it has the same content as the RDB of a live
//! replica at the same offset (H16, H19). Two servers with equal data write different files: encodings, the order of keys and hash tables,
//! LRU fields, compression, caches within values and random choices all differ. A summary's `meaning` is the same for all these files, and
//! changes with anything that a client could see (`value` lists what counts). A value that can't be interpreted, such as most module
//! values, is never reported as different ([`Unread`]). A [`Sketch`] of each of two datasets shows the keys in which they differ.
//!
//! Servers load some irregular files, and so does this reader. It refuses only files that servers refuse, and files that it can't traverse.
//!
//! The crate is pure: it uses no I/O, clock, task or randomness. The input may be split anywhere, and is read in linear time. Memory is
//! bounded by one element, whatever lengths the file has or claims (`lexer` says which strings are buffered whole). When the content is
//! read for another server ([`Item`]), memory is bounded by one value.
//!
//! In data-path order, the modules read the format's primitives (`lexer`, `lzf`), packed encodings (`listpack`, `ziplist`, `zipmap`,
//! `intset`), one key's value (`value`), the whole file ([`RdbReader`], [`Summary`]), and a file that a master is sending ([`Transfer`]).
//! The module `write` writes small files.
//!
//! The format follows `rdb.c` and `rdb.h` of Redis 7.4 and 8.6 and of Valkey 9.0, confirmed with files from the servers that the tests run.
#![forbid(unsafe_code)]

mod lexer;
mod lzf;

mod intset;
mod listpack;
mod number;
mod ziplist;
mod zipmap;

mod value;

mod digest;
mod error;
mod item;
mod name;
mod reader;
mod sketch;
mod summary;
mod transfer;
mod write;

mod compat;
pub use compat::*;

pub use digest::{DIGEST_VERSION, Digest};
pub use error::RdbError;
pub use item::{Item, KeyItem, empty_dump};
pub use name::KeyName;
pub use reader::{RdbReader, newest, reads_files_of};
pub use sketch::{Difference, Differing, Sketch};
pub use summary::{KeySeen, Kind, Magic, Summary, Unread};
pub use transfer::{ConsumedInput, Transfer, TransferError};
pub use write::{empty_rdb, single_key_rdb, strings_rdb};

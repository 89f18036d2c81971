//! Reads an RDB as a stream, checks that it is complete, and computes a digest of its *logical content*.
//!
//! A base is trusted only if its RDB checksum is correct, its structure is complete, and it has the same content as the RDB of a live
//! replica at the same offset (H16, H19). Two servers with equal data write different files: encodings, the order of keys and hash tables,
//! LRU fields, compression, caches within values and random choices all differ. The digest in the field `Summary::meaning` is the same for
//! all these files. The digest changes with anything that a client could see; the module `value` lists what counts. The exception is a
//! value that the reader can't interpret, such as most module values. Such a value is never reported as different ([`Unread`]). To find the
//! keys in which two datasets differ, compute a [`Sketch`] of each dataset and compare the sketches.
//!
//! Servers load some irregular files, and so does this reader. It refuses a file only if servers refuse it too, or if the reader can't
//! parse the file to its end. The reader tries files of newer versions too, because most hold only known types. [`RdbCheck`] also accepts
//! a whole file with an unknown type.
//!
//! The crate is pure: it uses no I/O, clock, task or randomness. The input may be split anywhere, and is read in linear time. The reader
//! keeps at most one element in memory, whatever lengths the file has or claims. The module `lexer` says which strings are buffered whole.
//! When the reader extracts the content to send it to another server ([`Item`]), it needs more memory: it keeps at most one whole value.
//!
//! From the lowest layer to the highest, the modules read the format's primitives (`lexer`), packed encodings (`listpack`,
//! `ziplist`, `zipmap`, `intset`), one key's value (`value`), the whole file ([`RdbReader`], [`Summary`]), and a file that a master is
//! sending ([`Transfer`]). The module `write` writes files.
//!
//! The format follows `rdb.c` and `rdb.h` of Redis 7.4 and 8.6 and of Valkey 9.0. It was confirmed with files from the servers that the
//! tests run.
#![forbid(unsafe_code)]

mod lexer;

mod intset;
mod listpack;
mod number;
mod opcode;
mod ziplist;
mod zipmap;

mod value;

mod check;
mod digest;
mod error;
mod function_dump;
mod item;
mod name;
mod reader;
mod sketch;
mod summary;
mod transfer;
mod write;

pub use check::{CheckedRdb, RdbCheck};
pub use digest::{DIGEST_VERSION, Digest};
pub use error::RdbError;
pub use function_dump::FunctionDump;
pub use item::{Item, KeyItem, empty_dump, split_dump};
pub use name::KeyName;
pub use reader::{RdbReader, key_of_dump};
pub use sketch::{Difference, Differing, Sketch};
pub use summary::{KeySeen, Kind, Magic, Summary, Unread, newest};
pub use transfer::{ConsumedInput, Transfer, TransferError};
pub use write::{RdbWriter, empty_rdb, single_key_rdb, strings_rdb};

//! Reads one key's value in any encoding, and computes the digest of its logical content.
//!
//! The digest covers:
//! - string: its bytes, or the registers of a HyperLogLog (`hll`).
//! - list: its elements in order.
//! - set: its members.
//! - hash: its fields, their values and their expiry times.
//! - sorted set: its members and scores. A score of -0 counts as 0, because packed encodings do not preserve the sign of zero.
//! - stream, array and vector set: see `stream`, `array` and `vectorset`.
//!
//! The digest ignores encodings, the order of unordered elements, compression, and how a list or a stream is divided into nodes.
//!
//! Two kinds of value can't be interpreted: values of Redis modules other than vector sets, and inconsistent packed values, which a server
//! loads without checking. Such a value has no digest of its logical content, so only its existence counts ([`ValueDigests`]).

mod array;
mod digests;
mod fields;
mod flat;
mod hll;
mod module;
mod nodes;
mod packed;
mod stream;
mod tag;
mod vectorset;

pub(crate) use digests::ValueDigests;
pub(crate) use fields::{HASH_CUT_OFF, each_field};
pub(crate) use module::ModuleData;

use crate::error::Fault;
use crate::lexer::{Input, Lexer, Parsed};
use crate::{Kind, Magic};
use array::Array;
use flat::{ElementLayout, FlatValue};
use hll::StringValue;
use nodes::Quicklist;
use packed::PackedEncoding;
use stream::Stream;

/// A value that is being read.
pub(crate) enum Value {
    Text(StringValue),
    Flat(FlatValue),
    Packed(PackedEncoding),
    Nodes(Quicklist),
    Stream(Box<Stream>),
    Array(Box<Array>),
    Module(ModuleData),
}

impl Value {
    /// Starts to read a value of the type `type_byte`. The meaning of a type byte depends on the file's `magic` (Redis or Valkey) and
    /// `version`.
    pub(crate) fn new(type_byte: u8, magic: Magic, version: u32) -> Result<(Kind, Value), Fault> {
        let flat = |layout| Value::Flat(FlatValue::new(layout));
        let packed = Value::Packed;
        let stream = |version| Value::Stream(Box::new(Stream::new(version)));
        let leading_expiry = |relative| flat(ElementLayout::HashLeadingExpiry { relative });
        let packed_expiry = |has_earliest| packed(PackedEncoding::HashListpackTimes { has_earliest });
        let redis_since = |first| magic == Magic::Redis && version >= first;
        // Redis added expiry times for hash fields in RDB version 12, and Valkey added them in version 80. Both use type byte 22, but with
        // different layouts.
        let fields_expire = redis_since(12);
        Ok(match type_byte {
            _ if is_hidden_by_test(type_byte) => return Err(Fault::UnknownType(type_byte)),
            0 => (Kind::String, Value::Text(StringValue::new())),
            1 => (Kind::List, flat(ElementLayout::List)),
            2 => (Kind::Set, flat(ElementLayout::Set)),
            3 => (Kind::Zset, flat(ElementLayout::ZsetText)),
            4 => (Kind::Hash, flat(ElementLayout::Hash)),
            5 => (Kind::Zset, flat(ElementLayout::ZsetBinary)),
            7 => (Kind::Module, Value::Module(ModuleData::new())),
            9 => (Kind::Hash, packed(PackedEncoding::HashZipmap)),
            10 => (Kind::List, packed(PackedEncoding::ListZiplist)),
            11 => (Kind::Set, packed(PackedEncoding::SetIntset)),
            12 => (Kind::Zset, packed(PackedEncoding::ZsetZiplist)),
            13 => (Kind::Hash, packed(PackedEncoding::HashZiplist)),
            14 => (Kind::List, Value::Nodes(Quicklist::ziplists())),
            15 => (Kind::Stream, stream(1)),
            16 => (Kind::Hash, packed(PackedEncoding::HashListpack)),
            17 => (Kind::Zset, packed(PackedEncoding::ZsetListpack)),
            18 => (Kind::List, Value::Nodes(Quicklist::listpacks())),
            19 => (Kind::Stream, stream(2)),
            20 => (Kind::Set, packed(PackedEncoding::SetListpack)),
            21 => (Kind::Stream, stream(3)),
            26 if redis_since(13) => (Kind::Stream, stream(4)),
            27 if redis_since(14) => (Kind::Stream, stream(5)),
            28 if redis_since(14) => (Kind::Array, Value::Array(Box::new(Array::new()))),
            22 if magic == Magic::Valkey => (Kind::Hash, flat(ElementLayout::HashTrailingExpiry)),
            // Release candidates of Redis 7.4 wrote types 22 and 23.
            22 if fields_expire => (Kind::Hash, leading_expiry(false)),
            23 if fields_expire => (Kind::Hash, packed_expiry(false)),
            24 if fields_expire => (Kind::Hash, leading_expiry(true)),
            25 if fields_expire => (Kind::Hash, packed_expiry(true)),
            other => return Err(Fault::UnknownType(other)),
        })
    }

    /// Continues reading. Returns the digests once the value has ended.
    pub(crate) fn advance(&mut self, lexer: &mut Lexer, input: &mut Input<'_>) -> Parsed<ValueDigests> {
        match self {
            Value::Text(text) => lexer.string(input, text).map(|()| text.finish()),
            Value::Flat(value) => value.advance(lexer, input).map(ValueDigests::from),
            Value::Packed(value) => value.advance(lexer, input),
            Value::Nodes(value) => value.advance(lexer, input),
            Value::Stream(value) => value.advance(lexer, input),
            Value::Array(value) => value.advance(lexer, input).map(ValueDigests::from),
            Value::Module(value) => value.advance(lexer, input),
        }
    }
}

/// Whether the variable `REDOUBT_UNKNOWN_RDB_TYPE` names this type. A test then sees how Redoubt treats the types of a later server.
#[cfg(feature = "planted-bugs")]
fn is_hidden_by_test(type_byte: u8) -> bool {
    static HIDDEN: std::sync::LazyLock<Option<u8>> =
        std::sync::LazyLock::new(|| std::env::var("REDOUBT_UNKNOWN_RDB_TYPE").ok()?.parse().ok());
    *HIDDEN == Some(type_byte)
}

#[cfg(not(feature = "planted-bugs"))]
const fn is_hidden_by_test(_type_byte: u8) -> bool {
    false
}

//! Splits a hash with expiring fields into its fields.

use crate::Magic;
use crate::error::Fault;
use crate::lexer::{Input, Lexer};
use crate::listpack::{Item, Listpack};
use crate::number::Decimal;

const CUT: Fault = Fault::Broken("a hash does not end in its value");
const NEVER: Fault = Fault::Broken("a field expires after the end of time");

/// A callback that receives a field's name, value and expiry.
type Each<'a> = &'a mut dyn FnMut(&[u8], &[u8], Option<i64>);

/// Calls `each` for every field of the complete value `bytes`, whose type must have field expiries.
pub(crate) fn each_field(type_byte: u8, magic: Magic, bytes: &[u8], each: Each<'_>) -> Result<(), Fault> {
    let (mut lexer, mut input) = (Lexer::default(), Input::new(bytes));
    match (magic, type_byte) {
        (Magic::Valkey, 22) => times_behind(&mut lexer, &mut input, each),
        (Magic::Redis, 22) => times_in_front(&mut lexer, &mut input, None, each),
        (Magic::Redis, 24) => {
            let least_ms = lexer.millis(&mut input).ok_or(CUT)?;
            times_in_front(&mut lexer, &mut input, Some(least_ms), each)
        }
        (Magic::Redis, 23 | 25) => {
            if type_byte == 25 {
                lexer.millis(&mut input).ok_or(CUT)?;
            }
            packed(lexer.whole(&mut input)?.ok_or(CUT)?, each)
        }
        _ => Err(Fault::UnknownType(type_byte)),
    }
}

fn times_behind(lexer: &mut Lexer, input: &mut Input<'_>, each: Each<'_>) -> Result<(), Fault> {
    for _ in 0..lexer.length(input)?.ok_or(CUT)? {
        let name = lexer.whole(input)?.ok_or(CUT)?.to_vec();
        let value = lexer.whole(input)?.ok_or(CUT)?.to_vec();
        let time_ms = lexer.millis(input).ok_or(CUT)?;
        each(&name, &value, (time_ms != -1).then_some(time_ms));
    }
    Ok(())
}

/// Reads fields that begin with their expiry. Without `least_ms`, the times are absolute. With it, a stored n means `least_ms` + n - 1.
fn times_in_front(
    lexer: &mut Lexer,
    input: &mut Input<'_>,
    least_ms: Option<i64>,
    each: Each<'_>,
) -> Result<(), Fault> {
    for _ in 0..lexer.length(input)?.ok_or(CUT)? {
        let written = i64::try_from(lexer.length(input)?.ok_or(CUT)?).map_err(|_| NEVER)?;
        let time_ms = match (written, least_ms) {
            (0, _) => None,
            (n, None) => Some(n),
            (n, Some(least_ms)) => Some(least_ms.checked_add(n - 1).ok_or(NEVER)?),
        };
        let name = lexer.whole(input)?.ok_or(CUT)?.to_vec();
        let value = lexer.whole(input)?.ok_or(CUT)?;
        each(&name, value, time_ms);
    }
    Ok(())
}

fn packed(bytes: &[u8], each: Each<'_>) -> Result<(), Fault> {
    let mut items = Listpack::open(bytes)?;
    while let Some(name) = items.next() {
        let name = name?;
        let value = items.next().ok_or(CUT)??;
        let time_ms = items.next().ok_or(CUT)??.number().ok_or(CUT)?;
        text(name, &mut |name| {
            text(value, &mut |value| {
                each(name, value, (time_ms != 0).then_some(time_ms))
            });
        });
    }
    Ok(())
}

/// Passes an element to `to` as a string.
fn text(item: Item<'_>, to: &mut dyn FnMut(&[u8])) {
    match item {
        Item::Bytes(bytes) => to(bytes),
        Item::Number(n) => to(Decimal::new(n).as_bytes()),
    }
}

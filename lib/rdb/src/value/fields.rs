//! Splits a hash with expiring fields into its fields.

use crate::Magic;
use crate::error::Fault;
use crate::lexer::{Input, Lexer};
use crate::listpack::Listpack;

pub(crate) const HASH_CUT_OFF: &str = "a hash's data is cut off";
const TRUNCATED: Fault = Fault::Broken(HASH_CUT_OFF);
pub(super) const EXPIRY_OVERFLOW: Fault = Fault::Broken("a hash field's expiry time overflows");

/// A callback that receives a field's name, value and expiry.
type FieldCallback<'a> = &'a mut dyn FnMut(&[u8], &[u8], Option<i64>);

/// Calls `each` for every field of a hash. `bytes` must be the complete value, and `type_byte` must be a hash type whose fields can expire.
pub(crate) fn each_field(
    type_byte: u8,
    magic: Magic,
    bytes: &[u8],
    each: FieldCallback<'_>,
) -> Result<(), Fault> {
    let (mut lexer, mut input) = (Lexer::default(), Input::new(bytes));
    match (magic, type_byte) {
        (Magic::Valkey, 22) => read_with_trailing_expiry(bytes, each),
        (Magic::Redis, 22) => read_with_leading_expiry(&mut lexer, &mut input, None, each),
        (Magic::Redis, 24) => {
            let earliest_ms = lexer.millis(&mut input)?;
            read_with_leading_expiry(&mut lexer, &mut input, Some(earliest_ms), each)
        }
        (Magic::Redis, 23 | 25) => {
            if type_byte == 25 {
                lexer.millis(&mut input)?;
            }
            read_listpack_fields(lexer.whole_string(&mut input)?, each)
        }
        _ => Err(Fault::UnknownType(type_byte)),
    }
}

fn read_with_trailing_expiry(bytes: &[u8], each: FieldCallback<'_>) -> Result<(), Fault> {
    let (lexer, input) = (&mut Lexer::default(), &mut Input::new(bytes));
    for _ in 0..lexer.length(input)? {
        let name = lexer.whole_string(input)?.to_vec();
        let value = lexer.whole_string(input)?.to_vec();
        let time_ms = lexer.millis(input)?;
        each(&name, &value, (time_ms != -1).then_some(time_ms));
    }
    Ok(())
}

/// Reads fields that begin with their expiry. If `earliest_ms` is `None`, the stored times are absolute. Otherwise a stored number `n`
/// means the time `earliest_ms + n - 1`.
fn read_with_leading_expiry(
    lexer: &mut Lexer,
    input: &mut Input<'_>,
    earliest_ms: Option<i64>,
    each: FieldCallback<'_>,
) -> Result<(), Fault> {
    for _ in 0..lexer.length(input)? {
        let written = i64::try_from(lexer.length(input)?).map_err(|_| EXPIRY_OVERFLOW)?;
        let time_ms = match (written, earliest_ms) {
            (0, _) => None,
            (n, None) => Some(n),
            (n, Some(earliest_ms)) => Some(earliest_ms.checked_add(n - 1).ok_or(EXPIRY_OVERFLOW)?),
        };
        let name = lexer.whole_string(input)?.to_vec();
        let value = lexer.whole_string(input)?;
        each(&name, value, time_ms);
    }
    Ok(())
}

fn read_listpack_fields(bytes: &[u8], each: FieldCallback<'_>) -> Result<(), Fault> {
    let mut items = Listpack::open(bytes)?;
    while let Some(name) = items.next() {
        let name = name?;
        let value = items.next().ok_or(TRUNCATED)??;
        let time_ms = items.next().ok_or(TRUNCATED)??.number().ok_or(TRUNCATED)?;
        let time_ms = (time_ms != 0).then_some(time_ms);
        name.with_bytes(|name| value.with_bytes(|value| each(name, value, time_ms)));
    }
    Ok(())
}

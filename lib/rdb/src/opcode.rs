//! Lists the opcodes of a file, which are `RDB_OPCODE_*` in `rdb.h`.

/// Module metadata of the next key (Redis 8.6).
pub(crate) const KEY_META: u8 = 243;
pub(crate) const SLOT_INFO: u8 = 244;
pub(crate) const FUNCTION2: u8 = 245;
pub(crate) const MODULE_AUX: u8 = 247;
pub(crate) const IDLE: u8 = 248;
pub(crate) const FREQ: u8 = 249;
pub(crate) const AUX: u8 = 250;
pub(crate) const RESIZEDB: u8 = 251;
pub(crate) const EXPIRETIME_MS: u8 = 252;
pub(crate) const EXPIRETIME: u8 = 253;
pub(crate) const SELECTDB: u8 = 254;
pub(crate) const EOF: u8 = 255;
/// Bytes from this value on are opcodes, and lower ones are types. Redis uses 243 and above, and Valkey 9 also uses 242.
pub(crate) const LOWEST: u8 = 242;
/// In every version, a smaller byte is the type of a key's value, and no opcode.
pub(crate) const TYPES_END: u8 = 128;

//! Builds the *prefix* of a script or library: one line of Lua that sends each faulty command through its [mend](super::table).
//!
//! The prefix declares a local variable `redis`, which Valkey also names `server`. Its `call` and `pcall` look up the command's name, and everything
//! else is the server's own. The prefix has no line break, so the client's code keeps its line numbers.

use super::table::{Mend, TABLE};
use crate::serve::rewrite::cursors::CursorTag;
use crate::session::upstream::server_bugs::ServerFaults;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Begins every prefix. A library keeps its prefix in the dataset, so a client may edit it and load it again. It then gets a new one.
const START: &str = "--[[Redoubt]] local redis";
const END: &str = " return api, api end)(); ";
/// Lua can pass about 8,000 arguments to a function.
pub(super) const ARGUMENTS_MAX: usize = 7900;
/// No command or option in the table has a longer name.
const WORD_BYTES_MAX: usize = 14;
/// The starts of a call that runs a command.
const CALLS: [&str; 4] = ["redis.call(", "redis.pcall(", "server.call(", "server.pcall("];
/// A longer call may have any number of arguments.
const CALL_BYTES_MAX: usize = 256;
/// The scans, with the position of the cursor in Lua.
const SCANS: [(&str, usize); 4] = [("SCAN", 2), ("HSCAN", 3), ("SSCAN", 3), ("ZSCAN", 3)];

/// The functions that [`super::table`] lists.
const BEFORE_MENDS: &str = "local mends, version = {}, 2
local function plain(a) redis.setresp(version) local reply = redis.pcall(unpack(a)) redis.setresp(2) return reply end
local function word(a, i) return tostring(a[i]):sub(1, 16):upper():match('^%Z*') end
local function may(...) local known, allowed = pcall(redis.acl_check_cmd, ...) return known and allowed end
local function failed(reply) return type(reply) == 'table' and reply.err end";

/// A command with more than [`ARGUMENTS_MAX`] arguments, or with a malformed one, goes to the server directly.
const AFTER_MENDS: &str = "local function through(run, raises) return function(name, ...)
  local mend, count = type(name) == 'string' and mends[name:upper()], select('#', ...) + 1
  if not mend or count < mend[1] or count > 7900 then return run(name, ...) end
  local a = {name, ...}
  for i = 2, count do if type(a[i]) ~= 'string' and type(a[i]) ~= 'number' then return run(name, ...) end end
  redis.setresp(2)
  local reply = mend[2](a)
  redis.setresp(version)
  if raises and failed(reply) then error(reply) end
  return reply
end end
api.call, api.pcall = through(redis.call, true), through(redis.pcall, false)
function api.setresp(...) redis.setresp(...) version = ... end
setmetatable(api, {__index = redis})";

/// While a library loads, Lua has no functions at all, and `redis` has only a few members. So each call prepares the mends.
const REGISTER: &str =
    "local function prepared(run) return run and function(...) prepare() return run(...) end end
function api.register_function(name, run)
  if run then return redis.register_function(name, prepared(run)) end
  name.callback = prepared(name.callback)
  return redis.register_function(name)
end";

/// The other members of `redis` while a library loads. Only Valkey has the last three.
const LOADING_MEMBERS: [&str; 10] = [
    "log",
    "LOG_DEBUG",
    "LOG_VERBOSE",
    "LOG_NOTICE",
    "LOG_WARNING",
    "REDIS_VERSION",
    "REDIS_VERSION_NUM",
    "SERVER_NAME",
    "VALKEY_VERSION",
    "VALKEY_VERSION_NUM",
];

/// A set of mends. Each bit is a position in [`TABLE`], and the next bit stands for the scans.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Mends(pub(super) u32);

const SCANS_BIT: u32 = 1 << TABLE.len();

impl Mends {
    pub(super) fn only(mend: &Mend) -> Self {
        Self::those(|it| std::ptr::eq(it, mend))
    }

    fn those(is_wanted: impl Fn(&Mend) -> bool) -> Self {
        Mends(
            (0..TABLE.len())
                .map(|at| u32::from(is_wanted(TABLE[at])) << at)
                .sum(),
        )
    }

    /// Returns the mends for the commands that `code` names in a string.
    pub(super) fn named_in(code: &[u8], faults: ServerFaults) -> Self {
        let words = quoted_words(split(code).map_or(&[], |(_, body)| body));
        let count_max = |word: &str| words.get(&padded(word.as_bytes())).copied();
        let names = |word: &str| count_max(word).is_some();
        let mends = Self::those(|mend| {
            mend.applies_to(faults)
                && mend
                    .commands
                    .iter()
                    .any(|(name, count_min)| count_max(name) >= Some(*count_min))
                && (mend.options.is_empty() || mend.options.iter().any(|option| names(option)))
        });
        let scans = SCANS.iter().any(|(name, _)| names(name));
        Mends(mends.0 | (u32::from(scans) * SCANS_BIT))
    }

    /// A library outlasts the session, whose tag a cursor needs.
    pub(super) fn without_scans(self) -> Self {
        Mends(self.0 & !SCANS_BIT)
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    fn iter(self) -> impl Iterator<Item = &'static Mend> {
        (0..TABLE.len())
            .filter(move |at| self.0 & 1 << at != 0)
            .map(|at| TABLE[at])
    }

    /// Returns the mends that a user may lack the rights for, and that a later rewrite can replace.
    pub(super) fn with_needs(self) -> impl Iterator<Item = &'static Mend> {
        self.iter().filter(|mend| !mend.needs.is_empty() && !mend.fails)
    }

    /// Returns `script` with its prefix. Its cursors get `tag`.
    pub(super) fn in_script(self, script: &[u8], tag: Option<CursorTag>, is_valkey: bool) -> Vec<u8> {
        let scans = tag.filter(|_| self.0 & SCANS_BIT != 0).map(|tag| {
            let entries = SCANS
                .map(|(name, at)| format!("mends.{name} = {{{at}, function(a) return scan(a, {at}) end}}"));
            format!("{} {}", tag.in_lua(), entries.join(" "))
        });
        insert(&self.preparation(&scans.unwrap_or_default()), script, is_valkey)
    }

    /// Returns `library` with its prefix.
    pub(super) fn in_library(self, library: &[u8], is_valkey: bool) -> Vec<u8> {
        let mut lua = format!("local function prepare() {} end {REGISTER}", self.preparation(""));
        for name in &LOADING_MEMBERS[..if is_valkey { 10 } else { 7 }] {
            if memchr::memmem::find(library, name.as_bytes()).is_some() {
                let _ = write!(lua, " api.{name} = redis.{name}");
            }
        }
        insert(&lua, library, is_valkey)
    }

    fn preparation(self, further_mends: &str) -> String {
        let (mut lua, mut defined) = (BEFORE_MENDS.to_owned(), Vec::new());
        for mend in self.iter() {
            for helper in mend.helpers {
                if !defined.contains(&helper) {
                    defined.push(helper);
                    let _ = write!(lua, " {helper}");
                }
            }
            let _ = write!(lua, " do local function mend(a) {} end", mend.lua);
            for (name, count_min) in mend.commands {
                let _ = write!(lua, " mends.{name} = {{{count_min}, mend}}");
            }
            lua += " end";
        }
        format!("{lua} {further_mends} {AFTER_MENDS}")
    }
}

/// Returns the line that names the language, and the client's own code behind it. Returns `None` for another language than Lua.
fn split(code: &[u8]) -> Option<(&[u8], &[u8])> {
    let (mut first_line, mut body) = (&code[..0], code);
    if let Some(language) = code.strip_prefix(b"#!") {
        let is_lua =
            language.get(..3)?.eq_ignore_ascii_case(b"lua") && language.get(3)?.is_ascii_whitespace();
        (first_line, body) = code.split_at(memchr::memchr(b'\n', code).filter(|_| is_lua)? + 1);
    }
    if body.starts_with(START.as_bytes()) {
        body = &body[memchr::memmem::find(body, END.as_bytes())? + END.len()..];
    }
    Some((first_line, body))
}

fn insert(lua: &str, code: &[u8], is_valkey: bool) -> Vec<u8> {
    let (first_line, body) = split(code).unwrap_or((&[], code));
    let (lua, alias) = (lua.replace('\n', " "), if is_valkey { ", server" } else { "" });
    let prefix = format!("{START}{alias} = (function() local api = {{}} {lua}{END}");
    [first_line, prefix.as_bytes(), body].concat()
}

type Word = [u8; WORD_BYTES_MAX];

fn padded(word: &[u8]) -> Word {
    std::array::from_fn(|at| word.get(at).map_or(0, u8::to_ascii_uppercase))
}

/// Returns the words that stand alone between quotes or double brackets, in upper case. A word in a comment only adds a needless mend.
///
/// Each word comes with the most arguments that a command of that name can have. A prefix slows every call down, and BullMQ's scripts
/// need none for their `HDEL` of one field.
fn quoted_words(code: &[u8]) -> BTreeMap<Word, usize> {
    let has_alias = memchr::memmem::find(code, b"local rcall = redis.call").is_some();
    let mut words = BTreeMap::new();
    for at in memchr::memchr3_iter(b'\'', b'"', b'[', code) {
        let (before, rest) = (&code[..at], &code[at + 1..]);
        let letters = rest.iter().take(WORD_BYTES_MAX);
        let (word, rest) = rest.split_at(letters.take_while(|it| it.is_ascii_alphabetic()).count());
        let end = if code[at] == b'[' { b"]]" } else { &code[at..=at] };
        if let Some(rest) = rest.strip_prefix(end).filter(|_| !word.is_empty()) {
            let is_called = CALLS.iter().any(|call| before.ends_with(call.as_bytes()))
                || (has_alias && before.ends_with(b"rcall("));
            let count = is_called.then(|| argument_count(rest)).flatten();
            let most = words.entry(padded(word)).or_default();
            *most = count.unwrap_or(usize::MAX).max(*most);
        }
    }
    words
}

/// Counts the arguments of a call, from the `rest` behind its first one. Returns `None` if the text does not show their number.
fn argument_count(rest: &[u8]) -> Option<usize> {
    let (mut count, mut quote) = (1, None);
    for at in 0..rest.len().min(CALL_BYTES_MAX) {
        match (quote, &rest[at..]) {
            (_, [b'\\', ..]) => return None,
            (Some(_), [byte, ..]) => quote = quote.filter(|it| it != byte),
            (_, [byte @ (b'\'' | b'"'), ..]) => quote = Some(*byte),
            (_, [b'(' | b'{', ..] | [b'[', b'[' | b'=', ..] | [b'-', b'-', ..] | [b'.', b'.', b'.', ..]) => {
                return None;
            }
            (_, [b')', ..]) => return Some(count),
            (_, [b',', ..]) => count += 1,
            _ => {}
        }
    }
    None
}

//! Holds the one table of mends in Lua. A mend is the body of a function that runs the command `a` in place of `redis.pcall`.
//!
//! [`super::prefix`] defines the functions that every mend may call:
//!
//! | function | meaning |
//! |---|---|
//! | `plain(a)` | Runs a command in the script's RESP version. A mend's own calls use RESP2 |
//! | `word(a, i)` | Returns an argument as a server compares it with an option |
//! | `may(…)` | Whether the server has a command, and the user may run it. If not, a mend runs the plain command |
//! | `failed(reply)` | Whether a reply is an error |

use crate::session::upstream::rewrites::DELIVERIES;
use crate::session::upstream::server_bugs::{Fault, ServerFaults};

/// The mend for one fault.
pub(super) struct Mend {
    /// The commands, each with the smallest number of arguments that can show the fault.
    pub(super) commands: &'static [(&'static str, usize)],
    /// The fault, if only some servers have it.
    fault: Option<Fault>,
    /// If there are any, a script must name one of these options too. So most scripts with a common command stay unchanged.
    pub(super) options: &'static [&'static str],
    /// The further commands that the user needs.
    pub(super) needs: &'static [&'static str],
    /// Whether the form fails on replicas. A later rewrite then comes too late, and only a repair helps.
    pub(super) fails: bool,
    /// The definitions that `lua` calls.
    pub(super) helpers: &'static [&'static str],
    pub(super) lua: &'static str,
}

impl Mend {
    pub(super) fn applies_to(&self, faults: ServerFaults) -> bool {
        self.fault.is_none_or(|fault| faults.has(fault))
    }
}

/// Every mend. Of two mends for one command, the later one runs.
pub(super) static TABLE: [&Mend; 18] = [
    &BITFIELD,
    &VADD,
    &SORT,
    &STORE_BY_NAME,
    &REMOVE_BY_NAME,
    &DELETE_FIELDS,
    &FIELDS,
    &ADD_FLOAT,
    &COPY,
    &DELETE_ENTRIES,
    &HISTORY,
    &TRIM,
    &UNIQUE_ENTRY,
    &PERSIST,
    &COMPARED_GET,
    &SET_MANY,
    &SET_FIELDS,
    &ADD_TO_FIELD,
];

const DEFAULT: Mend = Mend {
    commands: &[],
    fault: None,
    options: &[],
    needs: &[],
    fails: false,
    helpers: &[],
    lua: "",
};

/// `unreplicated` keeps a command out of the stream. The proxy refuses code that names the function which does that, and a library with a
/// prefix must pass that check when it is loaded again.
const UNREPLICATED: &str = "local function unreplicated(a)
  local set = redis['set_' .. 'repl']
  set(redis.REPL_NONE)
  local reply = plain(a)
  set(redis.REPL_ALL)
  return reply
end";

/// `rewritten` writes the resulting `keys` to the stream in place of the command.
const REWRITTEN: &str = "local function rewritten(a, keys)
  local existed = {}
  for i, key in ipairs(keys) do
    if not (may('EXISTS', key) and may('DUMP', key) and may('PEXPIRETIME', key) and may('RESTORE', key, 0, '') and may('SET', key, '')
      and may('DEL', key)) then return plain(a) end
    existed[i] = redis.call('EXISTS', key) == 1
  end
  local reply = unreplicated(a)
  for i, key in ipairs(failed(reply) and {} or keys) do
    local value, expiry = redis.call('DUMP', key), math.min(math.max(redis.call('PEXPIRETIME', key), 0), 9e18)
    if value then
      redis.call('RESTORE', key, string.format('%.0f', expiry), value, 'REPLACE', 'ABSTTL')
    elseif existed[i] then
      redis.call('SET', key, '') redis.call('DEL', key)
    end
  end
  return reply
end";

/// The start of a mend that calls `rewritten`.
const REWRITES: Mend = Mend {
    needs: &["exists", "dump", "pexpiretime", "restore", "set", "del"],
    helpers: &[UNREPLICATED, REWRITTEN],
    ..DEFAULT
};

/// `has_one_score` is also true for a missing key and for a key of another type.
const HAS_ONE_SCORE: &str = "local function has_one_score(key)
  local function score(rank) return redis.pcall('ZRANGE', key, rank, rank, 'WITHSCORES')[2] end
  return score(0) == score(-1)
end";

/// `repeats_expiry` tells whether the options from `first` on have several expiry times.
const REPEATS_EXPIRY: &str = "local function repeats_expiry(a, first)
  local count = 0
  for i = first, #a do
    if word(a, i) == 'FIELDS' then break end
    if word(a, i):find('^[EP]XA?T?$') then count = count + 1 end
  end
  return count > 1
end";

/// `trim` makes an approximate trim exact if it depends on the consumer groups. It also tells whether an `XADD` detects duplicates.
const TRIM_OPTIONS: &str = "local function trim(a)
  local exact, at, is_rough, has_groups, is_unique = {a[1], a[2]}, 3, false, false, false
  while a[at] do
    local option = word(a, at)
    local length = ({NOMKSTREAM = 1, KEEPREF = 1, DELREF = 1, ACKED = 1, MAXLEN = 2, MINID = 2, LIMIT = 2, IDMPAUTO = 2, IDMP = 3})[option]
    if not length or option == 'LIMIT' and not tostring(a[at + 1]):find('^%d+$') then break end
    local sign = option:find('^M') and word(a, at + 1):match('^[~=]$')
    is_rough, has_groups = is_rough or sign == '~', has_groups or option == 'DELREF' or option == 'ACKED'
    is_unique = is_unique or option:find('^IDMP')
    if sign then
      exact[#exact + 1], at = option, at + 2
      exact[#exact + 1], at = a[at], at + 1
    else
      for i = at, option == 'LIMIT' and 0 or at + length - 1 do exact[#exact + 1] = a[i] end
      at = at + length
    end
  end
  for i = at, #a do exact[#exact + 1] = a[i] end
  return is_rough and has_groups and exact or a, is_unique
end";

/// A server first grows the string for the furthest write, and replicates the command only if a write succeeds. So a first operation adds
/// 0 at the furthest write.
pub(super) static BITFIELD: Mend = Mend {
    commands: &[("BITFIELD", 8)],
    lua: "local at, furthest, last = 3, nil, -1
while a[at] do
  local operation, bits = word(a, at), tonumber(word(a, at + 1):sub(2))
  local hash, offset = tostring(a[at + 2]):match('^(#?)(.*)')
  if operation ~= 'GET' and bits and tonumber(offset) then
    local stop = offset * (hash == '#' and bits or 1) + bits
    if stop > last then furthest, last = at, stop end
  end
  at = at + (operation == 'OVERFLOW' and 2 or operation == 'GET' and 3 or 4)
end
if not furthest then return plain(a) end
local reply, rest = plain({a[1], a[2], 'INCRBY', a[furthest + 1], a[furthest + 2], 0, unpack(a, 3)}), {}
if failed(reply) then return reply end
for i, value in pairs(reply) do if i > 1 then rest[i - 1] = value end end
return rest",
    ..DEFAULT
};

/// A server replicates only the `VADD` of a new element. So the mend removes an updated element, and adds it again with its attribute. A
/// second element keeps a set of one element in existence meanwhile, and with it the set's expiry time.
pub(super) static VADD: Mend = Mend {
    commands: &[("VADD", 5)],
    needs: &["vcard", "vgetattr", "vsetattr", "vrem"],
    lua: "local added, key = plain(a), a[2]
if added ~= false and added ~= 0 then return added end
local at = word(a, 3) == 'REDUCE' and 5 or 3
at = at + 2 + (word(a, at) == 'VALUES' and a[at + 1] or 0)
local element = a[at]
if not (may('VCARD', key) and may('VGETATTR', key, element) and may('VSETATTR', key, element, '') and may('VREM', key, element)) then
  return added
end
local function add(name) a[at] = name redis.call(unpack(a)) end
local attribute, second = redis.call('VGETATTR', key, element), redis.call('VCARD', key) == 1 and element .. '+'
if second then add(second) end
redis.call('VREM', key, element)
add(element)
redis.call('VSETATTR', key, element, attribute or '')
if second then redis.call('VREM', key, second) end
return added",
    ..DEFAULT
};

pub(super) static SORT: Mend = Mend {
    commands: &[("SORT", 4)],
    lua: "local at, target = 3, nil
while a[at] do
  if word(a, at) == 'STORE' then target = a[at + 1] end
  at = at + (({BY = 2, GET = 2, STORE = 2, LIMIT = 3})[word(a, at)] or 1)
end
if not target then return plain(a) end
return rewritten(a, {target})",
    ..REWRITES
};

/// With unequal scores, a range of names depends on the random levels of each process's skip list.
pub(super) static STORE_BY_NAME: Mend = Mend {
    commands: &[("ZRANGESTORE", 6)],
    needs: &["zrange", "exists", "dump", "pexpiretime", "restore", "set", "del"],
    helpers: &[UNREPLICATED, REWRITTEN, HAS_ONE_SCORE],
    lua: "for i = 6, #a do
  if word(a, i) == 'BYLEX' and may('ZRANGE', a[3], 0, 0) and not has_one_score(a[3]) then return rewritten(a, {a[2]}) end
end
return plain(a)",
    ..DEFAULT
};

pub(super) static REMOVE_BY_NAME: Mend = Mend {
    commands: &[("ZREMRANGEBYLEX", 4)],
    needs: &["zrange", "zrem"],
    helpers: &[HAS_ONE_SCORE],
    lua: "local key = a[2]
if a[5] or not (may(unpack(a)) and may('ZRANGE', key, 0, 0) and may('ZREM', key, '')) or has_one_score(key) then return plain(a) end
local members = redis.pcall('ZRANGE', key, a[3], a[4], 'BYLEX')
if failed(members) then return plain(a) end
for i = 1, #members, 1000 do redis.call('ZREM', key, unpack(members, i, math.min(i + 999, #members))) end
return #members",
    ..DEFAULT
};

/// The master skips a field that is overdue but not deleted yet, and a replica does not. So the mend names only the live fields, or one
/// field at a time. A command without a live field changes nothing, and is not replicated.
pub(super) static DELETE_FIELDS: Mend = Mend {
    commands: &[("HDEL", 4)],
    fault: Some(Fault::OverdueFields),
    lua: "local live, count = {a[1], a[2]}, 0
if may('HEXISTS', a[2], '') then
  for i = 3, #a do if redis.pcall('HEXISTS', a[2], a[i]) == 1 then live[#live + 1] = a[i] end end
  return plain(live[3] and live or a)
end
for i = 3, #a do
  local reply = plain({a[1], a[2], a[i]})
  if failed(reply) then return reply end
  count = count + reply
end
return count",
    ..DEFAULT
};

/// Works like [`DELETE_FIELDS`], and supplies the replies for the fields that it omits.
pub(super) static FIELDS: Mend = Mend {
    commands: &[
        ("HGETDEL", 6),
        ("HPERSIST", 6),
        ("HEXPIRE", 7),
        ("HEXPIREAT", 7),
        ("HPEXPIRE", 7),
        ("HPEXPIREAT", 7),
    ],
    fault: Some(Fault::OverdueFields),
    needs: &["hexists"],
    lua: "local first = 3
while a[first] and word(a, first) ~= 'FIELDS' do first = first + 1 end
first = first + 2
if tostring(a[first - 1]) ~= tostring(#a - first + 1) or not may('HEXISTS', a[2], '') then return plain(a) end
local command, places, all = {unpack(a, 1, first - 1)}, {}, {}
for i = first, #a do
  all[#all + 1] = word(a, 1) ~= 'HGETDEL' and -2
  if redis.pcall('HEXISTS', a[2], a[i]) == 1 then command[#command + 1], places[#places + 1] = a[i], #all end
end
if #places == 0 then return plain(a) end
command[first - 1] = #places
local reply = plain(command)
if failed(reply) then return reply end
for i, place in ipairs(places) do all[place] = reply[i] end
return all",
    ..DEFAULT
};

/// `HINCRBYFLOAT` is replicated as an `HSET`, which removes the field's time to live. So the mend sets that time again.
pub(super) static ADD_FLOAT: Mend = Mend {
    commands: &[("HINCRBYFLOAT", 4)],
    fault: Some(Fault::ForgottenExpiry),
    needs: &["hpexpiretime", "hpexpireat"],
    lua: "local sum, key, field = plain(a), a[2], a[3]
if failed(sum) or not (may('HPEXPIRETIME', key, 'FIELDS', 1, field) and may('HPEXPIREAT', key, 0, 'FIELDS', 1, field)) then return sum end
local time = redis.call('HPEXPIRETIME', key, 'FIELDS', 1, field)[1]
if time > 0 then redis.call('HPEXPIREAT', key, time, 'FIELDS', 1, field) end
return sum",
    ..DEFAULT
};

/// The master's copy of a hash lacks the overdue fields, and a replica's copy has them. `HLEN` counts them. If all fields are overdue, the
/// master's copy is an empty hash, which no server can load. A script can't return from another database, so a copy to one first
/// writes its source again, without those fields.
pub(super) static COPY: Mend = Mend {
    commands: &[("COPY", 3)],
    fault: Some(Fault::OverdueFields),
    needs: &["type", "hlen", "del", "pexpiretime", "dump", "restore"],
    lua: "local from, to = a[2], a[3]
local may_write = a[5] and may(unpack(a)) and may('HGETALL', from) and may('HLEN', from) and may('PEXPIRETIME', from) and may('DEL', from)
  and may('HPEXPIRETIME', from, 'FIELDS', 1, '') and may('HSET', from, '', '') and may('HPEXPIREAT', from, 0, 'FIELDS', 1, '')
  and may('PEXPIREAT', from, 0)
local live = may_write and redis.pcall('HGETALL', from)
if live and not failed(live) and #live / 2 < redis.call('HLEN', from) then
  local expiry, times = redis.call('PEXPIRETIME', from), {}
  for i = 1, #live, 2 do times[i] = redis.call('HPEXPIRETIME', from, 'FIELDS', 1, live[i])[1] end
  redis.call('DEL', from)
  for i = 1, #live, 2 do
    redis.call('HSET', from, live[i], live[i + 1])
    if times[i] > 0 then redis.call('HPEXPIREAT', from, times[i], 'FIELDS', 1, live[i]) end
  end
  if expiry > 0 then redis.call('PEXPIREAT', from, expiry) end
end
local copied = plain(a)
if copied ~= 1 or a[5] or not (may('TYPE', to) and may('HLEN', from) and may('HLEN', to)) or redis.call('TYPE', to).ok ~= 'hash' then
  return copied
end
local count = redis.call('HLEN', to)
if count == redis.call('HLEN', from) then return copied end
if count == 0 and may('DEL', to) then
  redis.call('DEL', to)
elseif count > 0 and may('PEXPIRETIME', to) and may('DUMP', to) and may('RESTORE', to, 0, '') then
  redis.call('RESTORE', to, math.max(redis.call('PEXPIRETIME', to), 0), redis.call('DUMP', to), 'REPLACE', 'ABSTTL')
end
return copied",
    ..DEFAULT
};

/// `XDELEX` with `DELREF` also removes the pending entries whose stream entries are gone, but is replicated only if it deletes a stream
/// entry. So the mend first acknowledges the ids in every group. `XACK` refuses the same malformed ids. The last list of ids counts.
pub(super) static DELETE_ENTRIES: Mend = Mend {
    commands: &[("XDELEX", 6)],
    needs: &["xinfo|groups", "xack"],
    lua: "local key, at, options, first, count = a[2], 3, '', nil, nil
while a[at] do
  if word(a, at) == 'IDS' then
    first, count = at + 2, tonumber(tostring(a[at + 1]):match('^[1-9]%d*$') or #a)
    at = first + count
  else
    options, at = options .. word(a, at), at + 1
  end
end
if first and at == #a + 1 and options == 'DELREF' and may(unpack(a)) and may('XINFO', 'GROUPS', key) and may('XACK', key, '', 0) then
  for _, group in ipairs(redis.pcall('XINFO', 'GROUPS', key)) do redis.pcall('XACK', key, group[2], unpack(a, first, first + count - 1)) end
end
return plain(a)",
    ..DEFAULT
};

/// A read of a consumer's history changes the time and the count of each delivery, and is not replicated.
static HISTORY: Mend = Mend {
    commands: &[("XREADGROUP", 7)],
    needs: &["xpending", "xrange", "xclaim"],
    helpers: &[DELIVERIES],
    lua: "local reply, at, count, group, consumer = plain(a), 2, 0, nil, nil
if failed(reply) then return reply end
while word(a, at) ~= 'STREAMS' do
  local option = word(a, at)
  if option == 'GROUP' then group, consumer = a[at + 1], a[at + 2] elseif option == 'COUNT' then count = a[at + 1] end
  at = at + (({GROUP = 3, NOACK = 1})[option] or 2)
end
local streams = (#a - at) / 2
for i = at + 1, at + streams do
  local key, id = a[i], a[i + streams]
  if id ~= '>' and may('XPENDING', key, group) and may('XRANGE', key, 0, 0) and may('XCLAIM', key, group, consumer, 0, 0) then
    deliveries(key, group, consumer, id, count)
  end
end
return reply",
    ..DEFAULT
};

static TRIM: Mend = Mend {
    commands: &[("XTRIM", 6), ("XADD", 9)],
    fault: Some(Fault::RoughTrim),
    options: &["ACKED", "DELREF"],
    helpers: &[TRIM_OPTIONS],
    lua: "return plain((trim(a)))",
    ..DEFAULT
};

/// A replica decides by its own clock whether an entry is a duplicate.
static UNIQUE_ENTRY: Mend = Mend {
    commands: &[("XADD", 7)],
    fault: Some(Fault::LateIdmp),
    options: &["IDMP", "IDMPAUTO"],
    helpers: &[UNREPLICATED, REWRITTEN, TRIM_OPTIONS],
    lua: "local command, is_unique = trim(a)
if is_unique then return rewritten(command, {a[2]}) end
return plain(command)",
    ..REWRITES
};

/// A replica that gets `HPERSIST` after the field's expiry time loses the field. `HSET` removes that time too.
static PERSIST: Mend = Mend {
    commands: &[("HPERSIST", 5), ("HGETEX", 6)],
    fault: Some(Fault::LateHpersist),
    needs: &["hget", "hset"],
    helpers: &[UNREPLICATED],
    lua: "local key, at, persists, first, count = a[2], 3, word(a, 1) == 'HPERSIST', nil, nil
while a[at] do
  if word(a, at) == 'FIELDS' then
    first, count = at + 2, tonumber(tostring(a[at + 1]):match('^%d+$') or #a)
    at = first + count
  else
    persists, at = persists or word(a, at) == 'PERSIST', at + 1
  end
end
if not (persists and first and may('HGET', key, '') and may('HSET', key, '', '')) then return plain(a) end
local reply = unreplicated(a)
for i = 1, failed(reply) and 0 or count do
  local value = (reply[i] == 1 or type(reply[i]) == 'string') and redis.call('HGET', key, a[first + i - 1])
  if value then redis.call('HSET', key, a[first + i - 1], value) end
end
return reply",
    ..DEFAULT
};

/// A master removes each `GET` from the `SET` that it replicates, also the value of a comparison.
pub(super) static COMPARED_GET: Mend = Mend {
    commands: &[("SET", 6)],
    fault: Some(Fault::ComparedGet),
    fails: true,
    options: &["IFEQ", "IFNE", "IFDNE"],
    lua: "for i = 5, #a do
  if word(a, i) == 'GET' and word(a, i - 1):find('^IF') then return rewritten(a, {a[2]}) end
end
return plain(a)",
    ..REWRITES
};

/// A master makes only the last of several expiry times absolute, and a replica refuses the mixture.
pub(super) static SET_MANY: Mend = Mend {
    commands: &[("MSETEX", 8)],
    fault: Some(Fault::RepeatedExpiry),
    fails: true,
    helpers: &[UNREPLICATED, REWRITTEN, REPEATS_EXPIRY],
    lua: "local count, keys = tonumber(tostring(a[2]):match('^%d+$') or #a), {}
if not repeats_expiry(a, 3 + 2 * count) then return plain(a) end
for i = 1, count do keys[i] = a[1 + 2 * i] end
return rewritten(a, keys)",
    ..REWRITES
};

/// `HSETEX` has the fault of [`SET_MANY`]. A master also removes each condition from it, and with them a key of such a name.
pub(super) static SET_FIELDS: Mend = Mend {
    commands: &[("HSETEX", 7)],
    fault: Some(Fault::MisreadHashOptions),
    fails: true,
    helpers: &[UNREPLICATED, REWRITTEN, REPEATS_EXPIRY],
    lua: "if word(a, 2):find('^F?[NX]X$') or repeats_expiry(a, 3) then return rewritten(a, {a[2]}) end
return plain(a)",
    ..REWRITES
};

/// A master replicates the sum as `HSETEX`, which takes a key named `fields` for its option.
pub(super) static ADD_TO_FIELD: Mend = Mend {
    commands: &[("HINCRBY", 4), ("HINCRBYFLOAT", 4)],
    fault: Some(Fault::KeyNamedFields),
    fails: true,
    options: &["FIELDS"],
    lua: "if word(a, 2) == 'FIELDS' then return rewritten(a, {a[2]}) end
return plain(a)",
    ..REWRITES
};

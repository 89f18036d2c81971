//! Holds the Lua scripts that run in place of a client's command.
//!
//! A script gets the client's command in `ARGV`, and that command's keys in `KEYS`. So the server routes it like the command. The script
//! runs the plain command if the user may not run the script's other commands, or if one of them was renamed.

use crate::session::upstream::conditions::Conditions;
use bytes::Bytes;

/// Lua can pass about 8,000 arguments to a function.
const ARGUMENTS_MAX: usize = 7900;

/// The start of every script. `redis.pcall` returns the command's own error, which `redis.call` would extend.
const PRELUDE: &str = "-- Redoubt replicates the command in ARGV
local function plain() return redis.pcall(unpack(ARGV)) end
local function may(...) local known, allowed = pcall(redis.acl_check_cmd, ...) return known and allowed end
";

/// `call_with_all` runs a command for a list of any length.
const CALL_WITH_ALL: &str = "local function call_with_all(name, key, items)
  for i = 1, #items, 1000 do redis.call(name, key, unpack(items, i, math.min(i + 999, #items))) end
end
";

/// `has_one_score` is also true for a missing key and for a key of another type.
const HAS_ONE_SCORE: &str = "local function has_one_score(key)
  local function score(rank) return redis.pcall('ZRANGE', key, rank, rank, 'WITHSCORES')[2] end
  return score(0) == score(-1)
end
";

/// `store` keeps the client's command out of the stream, and then writes its result to `key` again with the command `add`. A server
/// replicates `DEL` only if the key exists, so an empty result gets an element first.
const STORE: &str = "local function store(key, add, read)
  if not (may('EXISTS', key) and may('DEL', key) and may(add, key, 0, 0)) then return plain() end
  local existed = redis.call('EXISTS', key) == 1
  redis.set_repl(redis.REPL_NONE)
  local count = plain()
  if type(count) == 'table' or count == 0 and not existed then return count end
  local items = read()
  if count == 0 then redis.call(add, key, 0, 0) end
  redis.set_repl(redis.REPL_ALL)
  redis.call('DEL', key)
  call_with_all(add, key, items)
  return count
end
";

/// A script for one form.
pub(super) struct Script {
    parts: &'static [&'static str],
    /// The classes of keyspace events that differ from those of the client's command.
    pub(super) events: &'static [u8],
}

/// Drops the reply to the additional first operation.
pub(super) static BITFIELD: Script = Script {
    parts: &["local reply = plain()
if not reply.err then table.remove(reply, 1) end
return reply"],
    events: b"$",
};

/// A server replicates only the `VADD` of a new element. So the script removes an updated element, and adds it again with its attribute.
/// A second element keeps a set of one element in existence meanwhile, and with it the set's expiry time.
pub(super) static VADD: Script = Script {
    parts: &["redis.setresp(3)
local added, key = plain(), KEYS[1]
if added ~= false and added ~= 0 then return added end
local at = ARGV[3]:upper():find('^REDUCE') and 5 or 3
at = at + 2 + (ARGV[at]:upper():find('^VALUES') and ARGV[at + 1] or 0)
local element = ARGV[at]
if not (may('VCARD', key) and may('VGETATTR', key, element) and may('VSETATTR', key, element, '') and may('VREM', key, element)) then
  return added
end
local function add(name) ARGV[at] = name redis.call(unpack(ARGV)) end
local attribute, second = redis.call('VGETATTR', key, element), redis.call('VCARD', key) == 1 and element .. '+'
if second then add(second) end
redis.call('VREM', key, element)
add(element)
redis.call('VSETATTR', key, element, attribute or '')
if second then redis.call('VREM', key, second) end
return added"],
    events: b"",
};

pub(super) static SORT_STORE: Script = Script {
    parts: &[
        CALL_WITH_ALL,
        STORE,
        "if not may('LRANGE', KEYS[2], 0, -1) then return plain() end
return store(KEYS[2], 'RPUSH', function() return redis.call('LRANGE', KEYS[2], 0, -1) end)",
    ],
    events: b"glmn",
};

/// With unequal scores, a range of names depends on the random levels of each process's skip list.
pub(super) static STORE_BY_NAME: Script = Script {
    parts: &[
        CALL_WITH_ALL,
        HAS_ONE_SCORE,
        STORE,
        "if not (may('ZRANGE', KEYS[1], 0, 0) and may('ZRANGE', KEYS[2], 0, 0)) or has_one_score(KEYS[2]) then return plain() end
return store(KEYS[1], 'ZADD', function()
  local items = redis.call('ZRANGE', KEYS[1], 0, -1, 'WITHSCORES')
  for i = 1, #items, 2 do items[i], items[i + 1] = items[i + 1], items[i] end
  return items
end)",
    ],
    events: b"gmnz",
};

pub(super) static REMOVE_BY_NAME: Script = Script {
    parts: &[
        CALL_WITH_ALL,
        HAS_ONE_SCORE,
        "local key = KEYS[1]
if not (may('ZRANGE', key, 0, 0) and may('ZREM', key, '')) or has_one_score(key) then return plain() end
local members = redis.pcall('ZRANGE', key, ARGV[3], ARGV[4], 'BYLEX')
if members.err then return plain() end
call_with_all('ZREM', key, members)
return #members",
    ],
    events: b"mz",
};

/// The master skips a field that is overdue but not deleted yet, and a replica does not. So the script names only the live fields, and
/// supplies the replies for the others. A command without a live field changes nothing, and is not replicated.
pub(super) static FIELDS: Script = Script {
    parts: &["local name, first = ARGV[1]:upper(), 3
if name ~= 'HDEL' then
  while ARGV[first] and ARGV[first]:upper() ~= 'FIELDS' do first = first + 1 end
  first = first + 2
  if ARGV[first - 1] ~= tostring(#ARGV - first + 1) then return plain() end
end
if not may('HEXISTS', KEYS[1], '') then return plain() end
local command, places, all = {unpack(ARGV, 1, first - 1)}, {}, {}
for i = first, #ARGV do
  all[#all + 1] = name ~= 'HGETDEL' and -2
  if redis.pcall('HEXISTS', KEYS[1], ARGV[i]) == 1 then command[#command + 1], places[#places + 1] = ARGV[i], #all end
end
if #places == 0 then return plain() end
if name == 'HDEL' then return redis.pcall(unpack(command)) end
command[first - 1] = #places
local reply = redis.pcall(unpack(command))
if reply.err then return reply end
for i, place in ipairs(places) do all[place] = reply[i] end
return all"],
    events: b"m",
};

/// `HINCRBYFLOAT` is replicated as an `HSET`, which removes the field's time to live. So the script sets that time again.
pub(super) static ADD_FLOAT: Script = Script {
    parts: &["local sum, key, field = plain(), KEYS[1], ARGV[3]
if sum.err or not (may('HPEXPIRETIME', key, 'FIELDS', 1, field) and may('HPEXPIREAT', key, 0, 'FIELDS', 1, field)) then return sum end
local time = redis.call('HPEXPIRETIME', key, 'FIELDS', 1, field)[1]
if time > 0 then redis.call('HPEXPIREAT', key, time, 'FIELDS', 1, field) end
return sum"],
    events: b"h",
};

/// The master's copy of a hash lacks the overdue fields, and a replica's copy has them. `HLEN` counts them. If all fields are overdue, the
/// master's copy is an empty hash, which no server can load.
pub(super) static COPY: Script = Script {
    parts: &["local copied, from, to = plain(), KEYS[1], KEYS[2]
if copied ~= 1 or not (may('TYPE', to) and may('HLEN', from) and may('HLEN', to)) or redis.call('TYPE', to).ok ~= 'hash' then return copied end
local count = redis.call('HLEN', to)
if count == redis.call('HLEN', from) then return copied end
if count == 0 and may('DEL', to) then
  redis.call('DEL', to)
elseif count > 0 and may('PEXPIRETIME', to) and may('DUMP', to) and may('RESTORE', to, 0, '') then
  redis.call('RESTORE', to, math.max(redis.call('PEXPIRETIME', to), 0), redis.call('DUMP', to), 'REPLACE', 'ABSTTL')
end
return copied"],
    events: b"gmn",
};

/// `XDELEX` with `DELREF` also removes the pending entries whose stream entries are gone, but is replicated only if it deletes a stream
/// entry. So the script acknowledges the ids in every group first. `XACK` refuses the same malformed ids.
pub(super) static DELETE_ENTRIES: Script = Script {
    parts: &["local key, first = KEYS[1], ARGV[3]:upper() == 'IDS' and 5 or 6
if not (may('XINFO', 'GROUPS', key) and may('XACK', key, '', 0)) then return plain() end
for _, group in ipairs(redis.pcall('XINFO', 'GROUPS', key)) do
  redis.pcall('XACK', key, group[2], unpack(ARGV, first, first + #ARGV - 6))
end
return plain()"],
    events: b"m",
};

impl Script {
    /// Returns the `EVAL` that runs the command `args`. Returns `None` if the server would refuse it, or would send other events.
    pub(super) fn call(&self, keys: &[Bytes], args: &[Bytes], conditions: &Conditions) -> Option<Vec<Bytes>> {
        let command = conditions.scriptable(&args[0], keys)?;
        if args.len() > ARGUMENTS_MAX || conditions.notifies(self.events) {
            return None;
        }
        // With this line, a full or read-only server refuses the script exactly when it would refuse the command, and never halfway.
        let flags = match command.needs_memory {
            true => "#!lua\n",
            false => "#!lua flags=allow-oom\n",
        };
        let text = [&[flags, PRELUDE], self.parts].concat().concat();
        let start = ["EVAL".into(), text.into(), keys.len().to_string().into()];
        Some([&start, keys, args].concat())
    }
}

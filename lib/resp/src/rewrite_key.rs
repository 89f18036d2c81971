//! Holds the script that makes a master write the present state of one key to its stream, so that every replica gets that state (H36).

/// Reads and writes `KEYS[1]` in one step, so no concurrent write is lost. A master replicates no `DEL` of a key that it lacks. A number in
/// a script is a double, which would round the latest expiry times beyond the range of `RESTORE`.
pub const SCRIPT: &str = "#!lua flags=allow-oom
local value = redis.call('DUMP', KEYS[1])
if not value then
  redis.call('SET', KEYS[1], '')
  return redis.call('DEL', KEYS[1])
end
local expiry = math.min(math.max(redis.call('PEXPIRETIME', KEYS[1]), 0), 9e18)
return redis.call('RESTORE', KEYS[1], string.format('%.0f', expiry), value, 'REPLACE', 'ABSTTL')";

/// The rules of `ACL SETUSER` that let a user run [`SCRIPT`] for any key of any database, and copy the deliveries of a consumer group.
pub const RIGHTS: &str = "+select +eval +dump +pexpiretime +restore +set +del +xpending +xrange +xclaim ~*";

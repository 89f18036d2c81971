-- Returns the type, the expiry time and the value of each key from ARGV[2] on, as JSON. The result does not depend on encodings.
-- ARGV[1] is the database. The script changes nothing, except that a master deletes an overdue key when it is read.

local call = redis.call
local read = {}

function read.string(key)
  return call('GET', key)
end

function read.list(key)
  return call('LRANGE', key, 0, -1)
end

function read.set(key)
  local members = call('SMEMBERS', key)
  table.sort(members)
  return members
end

function read.zset(key)
  local value = call('ZRANGE', key, 0, -1, 'WITHSCORES')
  for at = 2, #value, 2 do
    -- Only some encodings keep the sign of zero, and they print a number in different ways.
    value[at] = value[at] == '-0' and '0' or string.format('%.17g', tonumber(value[at]))
  end
  return value
end

function read.hash(key)
  local all, fields = call('HGETALL', key), {}
  for at = 1, #all, 2 do
    -- A server without this command answers with an error, which has no first element.
    local expiry = redis.pcall('HPEXPIRETIME', key, 'FIELDS', 1, all[at])[1] or -1
    fields[#fields + 1] = {all[at], all[at + 1], string.format('%.0f', expiry)}
  end
  table.sort(fields, function(one, other) return one[1] < other[1] end)
  -- HLEN also counts the overdue fields.
  return {fields, call('HLEN', key)}
end

function read.stream(key)
  return call('XINFO', 'STREAM', key, 'FULL', 'COUNT', 0)
end

function read.array(key)
  return {call('ARSCAN', key, 0, '18446744073709551614'), call('ARNEXT', key)}
end

function read.vectorset(key)
  local elements = call('VRANDMEMBER', key, 1000)
  table.sort(elements)
  for at, element in ipairs(elements) do
    -- An empty attribute counts as none, because every server drops it when it loads an RDB.
    elements[at] = {element, call('VEMB', key, element), call('VGETATTR', key, element) or ''}
  end
  return {elements, call('VDIM', key)}
end

call('SELECT', ARGV[1])
local states = {}
for at = 2, #ARGV do
  local key = ARGV[at]
  local kind = call('TYPE', key).ok
  if kind == 'none' then
    states[at - 1] = false
  elseif read[kind] then
    states[at - 1] = cjson.encode({kind, string.format('%.0f', call('PEXPIRETIME', key)), read[kind](key)})
  else
    return redis.error_reply('state.lua needs a function for the type ' .. kind)
  end
end
return states

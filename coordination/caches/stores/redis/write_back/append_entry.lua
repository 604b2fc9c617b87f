-- Fragment: append the change to the journal before applying it. Its number is its stream id.
--
-- KEYS[6] journal  stream  of this shard
-- KEYS[7] dirty    hash    key → the number of its latest unflushed change
-- KEYS[8] leave    string  the load token, which allows caching a value loaded from the source.
--                          A write deletes it
-- KEYS[9] written  string  the number of changes ever journaled in this shard
-- KEYS[10] evicted string  the number of a recent forget(), until the key is next loaded or deleted
-- ARGV[6] key
--
-- `written` is the value, or false for a deletion, and `ttl` is in milliseconds. Entries are
-- counted so that a lost one is detected. The field 'u' marks a change that must not create a row,
-- and 'f' names the changed fields unless the whole value is changed. They come last, because
-- earlier releases read the fields by position.
--#key_types 6 stream hash - string - hash
--#include write_back/had_value.lua
--#include write_back/changed_fields.lua
local written, ttl, names, base, remember_ms = $arguments
if base then names = changed_fields(names, base, remember_ms) end
if ttl == -1 then ttl = '' end
local count = redis.call('INCR', KEYS[9])
local header = head .. ' ' .. string.format('%.0f', count) .. ' ' .. ttl
local entry = {'k', ARGV[6], 'h', header}
local function append(name, value)
    table.insert(entry, name)
    table.insert(entry, value)
end
if written then
    append('v', written)
    if had_value() then append('u', '') end
    if names then append('f', names) end
else
    redis.call('DEL', KEYS[10])
end
redis.call('XADD', KEYS[6], number .. '-0', unpack(entry))
redis.call('HSET', KEYS[7], ARGV[6], number)
redis.call('DEL', KEYS[8])

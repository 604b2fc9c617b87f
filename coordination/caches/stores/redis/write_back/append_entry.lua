-- Fragment: append the change to the journal before applying it. Its number is its stream id.
--
-- KEYS[6] journal  stream  of this shard
-- KEYS[7] dirty    hash    key → the number of its latest unflushed change
-- KEYS[8] leave    string  the load token, which allows caching a value loaded from the source.
--                          A write deletes it
-- KEYS[9] written  string  the number of changes ever journaled in this shard
-- ARGV[6] key
--
-- `written` is the value, or false for a deletion, and `ttl` is in milliseconds. Entries are
-- counted so that a lost one is detected.
--#key_types 6 stream hash - string
local written, ttl = $arguments
if ttl == -1 then ttl = '' end
local count = redis.call('INCR', KEYS[9])
local header = head .. ' ' .. string.format('%.0f', count) .. ' ' .. ttl
if written then
    redis.call('XADD', KEYS[6], number .. '-0', 'k', ARGV[6], 'h', header, 'v', written)
else
    redis.call('XADD', KEYS[6], number .. '-0', 'k', ARGV[6], 'h', header)
end
redis.call('HSET', KEYS[7], ARGV[6], number)
redis.call('DEL', KEYS[8])

-- Count the journal entries of one shard.
--
-- KEYS[1] journal, KEYS[2] written  see append_entry.lua
-- ARGV[1] number  of the last flushed entry
--   → {entries ever written, unflushed entries, age of the oldest unflushed entry in milliseconds}
local flushed = #redis.call('XRANGE', KEYS[1], '-', ARGV[1])
local first = redis.call('XRANGE', KEYS[1], '(' .. ARGV[1] .. '-0', '+', 'COUNT', 1)[1]
local age_ms = 0
if first then
    local clock = redis.call('TIME')
    local seconds, micros = string.match(first[2][4], '^%d+ (%d+) (%d+)')
    age_ms = (clock[1] - seconds) * 1000 + math.floor((clock[2] - micros) / 1000)
end
return {tonumber(redis.call('GET', KEYS[2]) or 0), redis.call('XLEN', KEYS[1]) - flushed, age_ms}

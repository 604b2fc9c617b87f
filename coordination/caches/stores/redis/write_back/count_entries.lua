-- Count the journal entries of one shard.
--
-- KEYS[1] journal, KEYS[2] written  see append_entry.lua
-- ARGV[1] number, ARGV[2] time in microseconds  of the last flushed entry
--   → {entries ever written, unflushed entries, entries written before the oldest unflushed one,
--      that entry's time or else the current time, the current time}
local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]
local written = tonumber(redis.call('GET', KEYS[2]) or 0)
-- At most one batch is flushed and not yet trimmed, unless the watermark is wrong.
local FLUSHED_MAX = 4000
local flushed, from, size = 0, '-', 1
while true do
    local entries = redis.call('XRANGE', KEYS[1], from, '+', 'COUNT', size)
    if #entries == 0 then return {written, 0, written, now, now} end
    for _, entry in ipairs(entries) do
        local number, seconds, micros, count = string.match(entry[2][4], '^(%d+) (%d+) (%d+) (%d+)')
        local at = seconds * 1000000 + micros
        -- Compare the time too: a Redis that lost its last writes reuses numbers.
        if tonumber(number) > tonumber(ARGV[1]) or at > tonumber(ARGV[2]) or flushed == FLUSHED_MAX then
            return {written, redis.call('XLEN', KEYS[1]) - flushed, count - 1, at, now}
        end
        flushed = flushed + 1
    end
    from, size = '(' .. entries[#entries][1], 32
end

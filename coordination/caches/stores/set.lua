-- Write a value and tell of it.
--
-- KEYS[1] value    string  "number seconds microseconds⏎payload"
-- KEYS[2] number   string  of the last change of this shard
-- KEYS[3] cleared  string  the last change before the cache was cleared
-- KEYS[4] lease    as in lease.lua: what is being computed is older than this value, also once that has ended
-- ARGV[1] payload
-- ARGV[2] life     milliseconds; '' is until it is evicted
-- ARGV[3] channel  where changes are told
-- ARGV[4] opening  of the message, up to the version; see telling.py
-- ARGV[5] if       '' always; 'absent'; 'present'; or the number that the value must still have
-- ARGV[6] key      as the message tells it
--   → "number seconds microseconds", or false when the condition did not hold
--
-- `--#journal` says what a cache with a journal writes there, and for how long it is to live.
if ARGV[5] ~= '' then
--#standing
    if ARGV[5] == 'absent' then
        if stored then return false end
    elseif not stored or ARGV[5] ~= 'present' and since ~= tonumber(ARGV[5]) then
        return false
    end
end
--#number
--#journal ARGV[1], ARGV[2]
local value = head .. '\n' .. ARGV[1]
if ARGV[2] == '' then
    redis.call('SET', KEYS[1], value)
else
    redis.call('SET', KEYS[1], value, 'PX', ARGV[2])
end
redis.call('DEL', KEYS[4])
-- The opening says by its first letter whether the value is told too.
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6]
    .. (string.byte(ARGV[4]) == 117 and ARGV[1] or ''))
return head

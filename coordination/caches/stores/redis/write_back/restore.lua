-- Cache a value from the journal or the source, unless the key has been written since.
--
-- KEYS as in set.lua and append_entry.lua; ARGV[1] to ARGV[4] and ARGV[6] as in set.lua
-- ARGV[7] the number of its journal entry, or ''
-- ARGV[8] its load token, or ''
-- ARGV[9] optional: KEYS[9] before the load. If it is unchanged, no write has ended the token
--   → the version, or false if the key has been written since
if ARGV[7] ~= '' then
    if redis.call('HGET', KEYS[7], ARGV[6]) ~= ARGV[7] then return false end
elseif redis.call('HEXISTS', KEYS[7], ARGV[6]) == 1 then
    return false
elseif redis.call('GET', KEYS[8]) ~= ARGV[8] and (redis.call('GET', KEYS[9]) or '0') ~= ARGV[9] then
    return false
end
--#include current_value.lua
if stored then return false end
--#include next_version.lua
if ARGV[2] == '' then
    redis.call('SET', KEYS[1], head .. '\n' .. ARGV[1])
else
    redis.call('SET', KEYS[1], head .. '\n' .. ARGV[1], 'PX', ARGV[2])
end
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return head

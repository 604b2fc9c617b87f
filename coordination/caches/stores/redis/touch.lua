-- Set a new TTL, and publish the change because local copies still have the old expiry.
--
-- KEYS, ARGV[2], ARGV[3], ARGV[4] and ARGV[6] as in set.lua
--   → the version, or false if there is no value
--#include current_value.lua
if not stored then return false end
--#include allow_when_oom.lua
--#include next_version.lua
--#include $journal string.sub(stored, string.find(stored, '\n', 1, true) + 1), ARGV[2], ''
local value = head .. string.sub(stored, string.find(stored, '\n', 1, true), -1)
if ARGV[2] == '' then
    redis.call('SET', KEYS[1], value)
else
    redis.call('SET', KEYS[1], value, 'PX', ARGV[2])
end
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return head

-- Replace a value that still has the version that was read, keep its expiry, and publish the change.
--
-- KEYS, ARGV[1], ARGV[3], ARGV[4] and ARGV[6] as in set.lua
-- ARGV[5] the number that the value must still have
--   → the version, or false if the value has changed or expired
--#include current_value.lua
if not stored or stored_number ~= tonumber(ARGV[5]) then return false end
--#include allow_when_oom.lua
--#include next_version.lua
--#include $journal ARGV[1], redis.call('PTTL', KEYS[1])
redis.call('SET', KEYS[1], head .. '\n' .. ARGV[1], 'KEEPTTL')
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return head

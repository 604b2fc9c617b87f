-- Store the result of get_or_set, unless the key has changed since its lease was granted.
--
-- KEYS[1] to KEYS[4] and ARGV[1] to ARGV[6] as in set.lua
-- ARGV[7] the lease's token
--   → as set.lua
local lease = redis.call('GET', KEYS[4])
if not lease then return false end
local token, number = string.match(lease, '^(%S+) (%S+)')
if token ~= ARGV[7] then return false end
local cleared = redis.call('GET', KEYS[3])
if cleared and tonumber(number) < tonumber(cleared) then return false end
-- Redis may have evicted KEYS[3]. Unlike that key, a missing generation rejects the result.
local granted_in = string.match(token, '@(%d+)$')
--#include change_times.lua
if granted_in and granted_in ~= redis.call('HGET', CHANGES, 'all') then return false end
local function set()
--#include set.lua
end
local written = set()
if not written then redis.call('DEL', KEYS[4]) end   -- a full journal returns -1 and keeps the lease
return written

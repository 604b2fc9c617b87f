-- Delete a value. Publish the change even if there was none, since a process may still have a copy.
--
-- KEYS[1] to KEYS[3], ARGV[3], ARGV[4] and ARGV[6] as in set.lua
-- KEYS[4] lease  see acquire_lease.lua. It is deleted: the value being computed may be outdated
-- KEYS[5] marks  see acquire_lease.lua
-- ARGV[7] token  of the delete_on_commit transaction, if there is one
-- ARGV[8] mark   milliseconds for which cache fills are blocked; '' removes the mark
--   → '1 ' if there was a value or else '0 ', followed by the version of the deletion
--#key_types 5 zset
redis.call('DEL', KEYS[4])   -- needs no memory; after one write, Redis allows the rest when out of memory
--#include current_value.lua
--#include next_version.lua
--#include $journal false, ''
redis.call('DEL', KEYS[1])
if ARGV[8] == '' then
    redis.call('ZREM', KEYS[5], ARGV[7])
elseif ARGV[8] then
    local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
    redis.call('ZREMRANGEBYSCORE', KEYS[5], '-inf', now)
    redis.call('ZADD', KEYS[5], string.format('%.0f', now + ARGV[8]), ARGV[7])
    redis.call('PEXPIRE', KEYS[5], ARGV[8])
end
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return (stored and '1 ' or '0 ') .. head

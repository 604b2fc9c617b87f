-- Restart the grace period of one process's grants in a shard.
--
--     KEYS[1] alive    as in the locks' prelude.lua
--     ARGV[1] channel  Pub/Sub channel of the process
--     ARGV[2] grace    in ms; 0 only asks for the result
--
-- Returns the process's presence, or '' if this server does not see its subscription.
--#include presence.lua

local server, grace = run_id(), tonumber(ARGV[2])
if grace > 0 then
    local clock = redis.call('TIME')
    local now = clock[1] * 1000000 + clock[2]
    -- First, because Redis then allows the other writes even when it is out of memory.
    redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', string.format('%.0f', now))
    redis.call('ZREM', KEYS[1], 'missed ' .. ARGV[1])
    redis.call('ZADD', KEYS[1], string.format('%.0f', now + grace * 1000), ARGV[1])
    if redis.call('PTTL', KEYS[1]) < grace then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
end
return server and is_subscribed(ARGV[1]) and server .. ' ' .. ARGV[1] or ''

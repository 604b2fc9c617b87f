-- Ask the holders to release the lock. After the grace period their leases cannot be renewed.
--
--     ARGV[4] grace     in ms
--     ARGV[5] details   JSON with the actor and the reason
--
-- Returns the number of holders.
--#include prelude.lua

--#include wait_queue.lua

-- A no-op write that allows the later writes when Redis is out of memory. See renew.lua.
redis.call('HDEL', HELD, '')
local current, count = holders()
local at = text(now + tonumber(ARGV[4]) * 1000)
for id, record in pairs(current) do
    record.revoke = at
    redis.call('HSET', HELD, id, packed(record))
    emit('lock.revoke_asked', id, record.token,
        '{"at_latest":' .. at .. ',"said":' .. ARGV[5] .. '}')
end
return count

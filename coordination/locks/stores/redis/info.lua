-- Read the holders and the waiters in order. The only write is a cleanup of the contended set.
--
-- Returns {now, {id, record, …} of holders, {id, record, …} of waiters, id of the last event}.
--#include prelude.lua
local waiters = {}
for _, id in ipairs(redis.call('ZRANGE', QUEUE, 0, 999)) do
    local packed = redis.call('HGET', WAITING, id)
    if packed then
        table.insert(waiters, id)
        table.insert(waiters, packed)
    end
end
-- An abandoned queue expires without removing itself from the set.
if #waiters == 0 then redis.call('SREM', CONTENDED, KIND .. ' ' .. NAME) end
local last = redis.pcall('XREVRANGE', EVENTS, '+', '-', 'COUNT', 1)[1]
return {NOW, redis.call('HGETALL', HELD), waiters, last and last[1] or '0'}

-- Read messages by id, without reserving them. It does not see into blocks.
--
--   ARGV[4…]   the ids
--   Returns    for each message found: its state, and the four values that `peek.lua` returns
--#include prelude.lua
local reply = {}
for index, record in ipairs(redis.call('HMGET', KEYS[2], unpack(ARGV, 4))) do
    if record then
        local id = ARGV[index + 3]
        local lease, due = redis.call('ZSCORE', KEYS[5], id), redis.call('ZSCORE', KEYS[4], id)
        table.insert(reply, lease and 'in_flight' or due and 'delayed' or 'ready')
        table.insert(reply, id)
        table.insert(reply, lease or due or '0')
        table.insert(reply, redis.call('HGET', KEYS[6], id) or '')
        table.insert(reply, record)
    end
end
return reply

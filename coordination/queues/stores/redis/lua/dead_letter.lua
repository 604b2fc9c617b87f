-- Dead-letter the messages whose lease expired on their last attempt.
--
--   ARGV[4]    max attempts
--   ARGV[5]    name of the dead-letter queue, whose keys are KEYS[17…]
--   ARGV[6]    error text, as JSON
--   Returns    the ids of the messages that were dead-lettered
--#include prelude.lua
--#key_types 17 hash hash zset zset zset hash zset hash zset zset
redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory: see prelude.lua
--#include messages.lua

local q, dead, died, freed = queue_keys(NAME, 1), queue_keys(ARGV[5], 17), {}, 0
local ids = redis.call('ZRANGEBYSCORE', q.inflight, '-inf', NOW, 'LIMIT', 0, CLEANUP_MAX)
for _, id in ipairs(ids) do
    local t = decode_attempt(redis.call('HGET', q.taken, id))   -- blocks were already split
    if t.attempts >= tonumber(ARGV[4]) then
        local m = decode_message(redis.call('HGET', q.messages, id))
        m.source, m.error, m.expires = NAME, ARGV[6], '0'
        freed = freed + transfer(q, dead, id, m)
        table.insert(died, id)
    end
end
if #died > 0 then
    count(q, 'lapsed', #died)
    count(q, 'dead', #died)
    emit(q.config, q.events, 'message.died', NAME, '{"ids":' .. json_ids(died) .. ',"lapsed":true,"error":'
        .. cjson.encode(ARGV[6]) .. ',"to":' .. cjson.encode(ARGV[5]) .. '}')
    on_dead_lettered(dead, died, NAME)
    wake(q.waiters, freed)
end
return died

-- Run one step of a purge.
--
--   ARGV[4]    how long to save the result, in milliseconds
--   ARGV[5]    the maximum number of messages
--   ARGV[6]    the previous step's cursor, or '' for the first step
--   ARGV[7]    actor and reason as JSON, for the event
--   Returns    '<count> <cursor>'
--#include prelude.lua
local saved = redis.call('GET', KEYS[11])
if saved then return saved end
redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory: see prelude.lua
--#include messages.lua

local q = queue_keys(NAME, 1)
local taken, cursor = walk(q, tonumber(ARGV[5]), ARGV[6], function(id, m)
    return true, drop(q, id, m)
end)
if #taken > 0 then
    count(q, 'purged', #taken)
    emit(q.config, q.events, 'message.purged', NAME,
        '{"ids":' .. json_ids(taken) .. ',"said":' .. ARGV[7] .. '}')
end
local result = #taken .. ' ' .. cursor
redis.call('SET', KEYS[11], result, 'PX', ARGV[4])
return result

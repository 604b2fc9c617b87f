-- Run one step of a move or a redrive.
--
--   ARGV[4]    how long to save the result, in milliseconds
--   ARGV[5]    the maximum number of messages
--   ARGV[6]    the previous step's cursor, or '' for the first step
--   ARGV[7]    for a redrive, the queue whose dead letters to move; otherwise ''
--   ARGV[8]    actor and reason as JSON, for the event
--   ARGV[9]    name of the target queue, whose keys are KEYS[17…]
--   ARGV[10]   the target's max_length, or '' for no limit
--   Returns    'undeclared' | 'full' | '<count> <cursor>'
--#include prelude.lua
--#key_types 17 hash hash zset zset zset hash zset hash zset zset
local saved = redis.call('GET', KEYS[11])
if saved then return saved end
if redis.call('HEXISTS', KEYS[1], 'd') == 0 or redis.call('HEXISTS', KEYS[17], 'd') == 0 then
    return 'undeclared'
end
redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory: see prelude.lua
--#include messages.lua

local q, to = queue_keys(NAME, 1), queue_keys(ARGV[9], 17)
if ARGV[10] ~= '' then make_room(to) end
local room = tonumber(ARGV[10]) and tonumber(ARGV[10]) - length(to) or 1e12
if room <= 0 then return 'full' end
local redriven = ARGV[7] ~= ''

local taken, cursor = walk(q, math.min(tonumber(ARGV[5]), room), ARGV[6], function(id, m)
    if redriven and m.source ~= ARGV[7] then return false, 0 end
    if redriven then m.source = '' end
    return true, transfer(q, to, id, m)
end)
if #taken > 0 then
    count(q, 'moved_out', #taken)
    count(to, redriven and 'redriven' or 'moved_in', #taken)
    local ids = '{"ids":' .. json_ids(taken) .. ',"said":' .. ARGV[8]
    emit(q.config, q.events, 'message.moved', NAME, ids .. ',"to":' .. cjson.encode(to.name) .. '}')
    emit(to.config, to.events, redriven and 'message.redriven' or 'message.arrived', to.name,
        ids .. ',"source":' .. cjson.encode(NAME) .. '}')
    wake(to.waiters, #taken)
end
local result = #taken .. ' ' .. cursor
redis.call('SET', KEYS[11], result, 'PX', ARGV[4])
return result

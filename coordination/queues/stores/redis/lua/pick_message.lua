-- Move or delete one message that is not in flight.
--
--   ARGV[4]    how long to save the result, in milliseconds
--   ARGV[5]    the message id
--   ARGV[6]    for a redrive, the queue that it must be a dead letter of; otherwise ''
--   ARGV[7]    actor and reason as JSON, for the event
--   ARGV[8]    name of the target queue, whose keys are KEYS[17…]; '' to delete the message
--   ARGV[9]    the target's max_length, or '' for no limit
--   Returns    'undeclared' | 'full' | 'far' (too deep in the queue) | '1' | '0'
--#include prelude.lua
local saved = redis.call('GET', KEYS[11])
if saved then return saved end
local deleting = ARGV[8] == ''
if redis.call('HEXISTS', KEYS[1], 'd') == 0
    or not deleting and redis.call('HEXISTS', KEYS[17], 'd') == 0 then
    return 'undeclared'
end
--#include messages.lua

local SPLIT_MAX = 10000   -- messages split out of blocks per call, which blocks the server
local SCANNED_MAX = 200    -- blocks

-- Split every block up to the one that holds the message, which preserves the order. Return false
-- if the message may be in a block that is too deep to split.
local function split_until(id)
    if redis.call('HEXISTS', KEYS[2], id) == 1 then return true end
    local before, blocks = 0, redis.call('LRANGE', KEYS[14], 0, SCANNED_MAX - 1)
    for index, block in ipairs(blocks) do
        before = before + tonumber(string.match(block, '^%d+ %d+ (%d+)'))
        if string.find(block, '"' .. id .. '"', 1, true) then
            if before > SPLIT_MAX then return false end
            for _ = 1, index do split_ready_block(redis.call('LPOP', KEYS[14])) end
            return true
        end
    end
    return #blocks < SCANNED_MAX
end

local q, id, to = queue_keys(NAME, 1), ARGV[5], not deleting and queue_keys(ARGV[8], 17)
if not split_until(id) then return 'far' end
local raw = redis.call('HGET', q.messages, id)
local m = raw and decode_message(raw)
local redriven, result = ARGV[6] ~= '', '0'
if m and not redis.call('ZSCORE', q.inflight, id) and (not redriven or m.source == ARGV[6]) then
    if not deleting and tonumber(ARGV[9]) and length(to) >= tonumber(ARGV[9]) then return 'full' end
    local ids, freed = '{"ids":' .. json_ids({id}) .. ',"said":' .. ARGV[7], 0
    if deleting then
        freed = drop(q, id, m)
        count(q, 'purged', 1)
        emit(q.config, q.events, 'message.purged', NAME, ids .. '}')
    else
        if redriven then m.source = '' end
        freed = transfer(q, to, id, m)
        count(q, 'moved_out', 1)
        count(to, redriven and 'redriven' or 'moved_in', 1)
        emit(q.config, q.events, 'message.moved', NAME,
            ids .. ',"to":' .. cjson.encode(to.name) .. '}')
        emit(to.config, to.events, redriven and 'message.redriven' or 'message.arrived', to.name,
            ids .. ',"source":' .. cjson.encode(NAME) .. '}')
        wake(to.waiters, 1)
    end
    wake(q.waiters, freed)
    result = '1'
end
redis.call('SET', KEYS[11], result, 'PX', ARGV[4])
return result

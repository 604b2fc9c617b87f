-- Settle reserved messages, each independently.
--
--   ARGV[4]    how long to save the result, in milliseconds
--   ARGV[5]    the format of ARGV[7…]:
--              'block': acks for all messages of one reserve call: their count, its op, their ids
--              'acks': for each message, its id and the 'attempts\nop' from its receipt
--              'full': the same, followed by the action, the delay in us, and the error
--   ARGV[6]    name of the dead-letter queue, whose keys are KEYS[17…]; '' if there is none
--   Returns    'undeclared', or one digit per message: 1 if settled, 0 if the receipt is stale
--#include prelude.lua
--#key_types 17 hash hash zset zset zset hash zset hash zset zset
--#include saved_result.lua
if saved then return saved end
if redis.call('HEXISTS', KEYS[1], 'd') == 0 then return 'undeclared' end

local WIDTH = ARGV[5] == 'full' and 5 or 2
local ids, receipts = {}, {}
if ARGV[5] == 'block' then
    local number, op, id_list = tonumber(ARGV[7]), ARGV[8], ARGV[9]
    local heads = redis.call('HGET', KEYS[15], op)
    local _, ids_held, seqs = parse_heads(heads or '')
    if heads and ids_held == id_list then
        redis.call('HDEL', KEYS[15], op)
        redis.call('HDEL', KEYS[16], unpack(seqs))
        redis.call('ZREM', KEYS[5], '\0' .. op)
        redis.call('HINCRBY', KEYS[1], 'held', -number)
        redis.call('HINCRBY', KEYS[1], 'acked', number)
        emit(KEYS[1], KEYS[12], 'message.acked', NAME, '{"ids":[' .. id_list .. ']}')
        local result = string.rep('1', number)
        save_result(result, ARGV[4])
        return result
    end
    for id in string.gmatch(id_list, '[^",]+') do
        table.insert(ids, id)
        table.insert(receipts, '1\n' .. op)
    end
else
    for from = 7, #ARGV, WIDTH do
        table.insert(ids, ARGV[from])
        table.insert(receipts, ARGV[from + 1])
    end
end
local number = #ids
split_blocks_of_receipts(receipts)

local attempt_entries = redis.call('HMGET', KEYS[6], unpack(ids))
local results, valid, stale, seen = {}, {}, {}, {}
for index = 1, number do
    local receipt = receipts[index] .. '\n'
    local raw, id = attempt_entries[index], ids[index]
    -- If a receipt appears twice in a call, only its first occurrence counts.
    if raw and not seen[id] and string.sub(raw, 1, #receipt) == receipt then
        results[index], seen[id] = '1', true
        valid[#valid + 1] = WIDTH == 2 and id or index
    else
        results[index] = '0'
        stale[#stale + 1] = id
    end
end

local plain = WIDTH == 2 and redis.call('EXISTS', KEYS[8], KEYS[9]) == 0
if plain and #valid > 0 then
    redis.call('HDEL', KEYS[2], unpack(valid))
    redis.call('HDEL', KEYS[6], unpack(valid))
    redis.call('ZREM', KEYS[5], unpack(valid))
    redis.call('HINCRBY', KEYS[1], 'acked', #valid)
    emit(KEYS[1], KEYS[12], 'message.acked', NAME, '{"ids":' .. json_ids(valid) .. '}')
end
if not plain or #valid == 0 then
    redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory: see prelude.lua
end
if #stale > 0 then
    emit(KEYS[1], KEYS[12], 'message.refused', NAME, '{"ids":' .. cjson.encode(stale) .. '}')
end
local result = table.concat(results)
save_result(result, ARGV[4])
if plain or #valid == 0 then return result end

--#include messages.lua

local q, dead = queue_keys(NAME, 1), queue_keys(ARGV[6], 17)
local acked, retried, died, released, freed = {}, {}, {}, {}, 0
local retried_of, died_of, dues = {}, {}, {}   -- error texts and due times

-- Return an in-flight message to the ready or delayed set.
local function requeue(id, m, t, due)
    t.op = ''
    if t.attempts > 0 then save_attempt(q, id, t) else redis.call('HDEL', q.taken, id) end
    redis.call('ZREM', q.inflight, id)
    if t.suspect == '1' and due <= now then place_suspect(q, id, m) else place(q, id, m, due) end
end

for _, index in ipairs(valid) do
    local from = WIDTH == 2 and 0 or 7 + WIDTH * (index - 1)
    local id = WIDTH == 2 and index or ARGV[from]
    local verb = WIDTH == 2 and 'ack' or ARGV[from + 2]
    local m = decode_message(redis.call('HGET', q.messages, id))
    local t = decode_attempt(redis.call('HGET', q.taken, id))
    if verb == 'ack' then
        freed = freed + drop(q, id, m)
        acked[#acked + 1] = id
    elseif verb == 'release' then
        t.attempts = t.attempts - 1   -- the attempt never started; a suspect stays one
        requeue(id, m, t, now + tonumber(ARGV[from + 3]))
        released[#released + 1] = id
        freed = freed + 1
    elseif verb == 'dead' and ARGV[6] ~= '' then
        m.source, m.error, m.expires = NAME, ARGV[from + 4], '0'
        freed = freed + transfer(q, dead, id, m)
        died[#died + 1], died_of[#died + 1] = id, cjson.encode(ARGV[from + 4])
    else
        local delay = tonumber(ARGV[from + 3])
        t.suspect, t.error = '0', ARGV[from + 4]
        requeue(id, m, t, now + delay)
        local number = #retried + 1
        retried[number], retried_of[number] = id, cjson.encode(ARGV[from + 4])
        dues[number] = delay > 0 and text(now + delay) or '0'
        freed = freed + 1
    end
end

local function record(what, done, total, more)
    if #done == 0 then return end
    if total then count(q, total, #done) end
    emit(q.config, q.events, what, NAME, '{"ids":' .. json_ids(done) .. (more or '') .. '}')
end
record('message.acked', acked, 'acked', nil)
record('message.retried', retried, nil, ',"errors":[' .. table.concat(retried_of, ',')
    .. '],"dues":[' .. table.concat(dues, ',') .. ']')
record('message.released', released, nil, nil)
record('message.died', died, 'dead', ',"errors":[' .. table.concat(died_of, ',')
    .. '],"to":' .. cjson.encode(ARGV[6]))
if #died > 0 then on_dead_lettered(dead, died, NAME) end
-- Notify for delayed messages too, so that waiters learn when to poll again.
wake(q.waiters, freed)
return result

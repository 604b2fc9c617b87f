-- Publish a batch of messages atomically.
--
--   ARGV[4]    how long to save the result, in milliseconds
--   ARGV[5]    max_length, or '' for no limit
--   ARGV[6]    the dedup window, in milliseconds
--   ARGV[7]    suffix for the saved result: a newline and the batch's digest, or ''
--   ARGV[8]    the format of the remaining arguments:
--              'block': for each block, its count, its ids and its lines
--              'full': for each message, its id, priority, delay in us, due time, expiry in us,
--              group, '1' if it has a dedup id, and its headers and body
--   KEYS[17…]  the dedup key of each message that has a dedup id, in order
--   Returns    'ok' | 'as <id> <id> …', where a duplicate has the id of its original
--              | 'undeclared' | 'paused' | 'full'
--#include prelude.lua
local state = redis.call('HMGET', KEYS[1], 'd', 'pp', 'fifo', 'held', 'rooms')
if not state[1] then return 'undeclared' end
--#include saved_result.lua
if saved then return saved end
if state[2] == '1' then return 'paused' end

-- A result keeps only 64 bits of the digest: see `op_id_digests.check_result`.
local function save(result)
    save_result(result .. string.sub(ARGV[7], 1, 17), ARGV[4])
end

local function would_overflow(number)
    return ARGV[5] ~= '' and redis.call('HLEN', KEYS[2]) + (state[3] or 0) + (state[4] or 0)
        + (state[5] or 0) + number > tonumber(ARGV[5])
end

if ARGV[5] ~= '' and redis.call('ZCOUNT', KEYS[9], '-inf', NOW) > 0 then
    --#include messages.lua
    make_room(queue_keys(NAME, 1))
end

-- This fast path comes before the include, because defining those functions takes longer.
if ARGV[8] == 'block' then
    local incoming, heads, lines, ids = 0, {}, {}, {}
    for from = 9, #ARGV, 3 do incoming = incoming + ARGV[from] end
    if would_overflow(incoming) then return 'full' end
    local seq = redis.call('HINCRBY', KEYS[1], 's', incoming) - incoming + 1
    for from = 9, #ARGV, 3 do
        heads[#heads + 1] = seq .. ' ' .. NOW .. ' ' .. ARGV[from] .. ' ' .. ARGV[from + 1]
        lines[#lines + 1], lines[#lines + 2] = seq, ARGV[from + 2]
        ids[#ids + 1] = ARGV[from + 1]
        seq = seq + ARGV[from]
    end
    redis.call('HSET', KEYS[16], unpack(lines))
    redis.call('RPUSH', KEYS[14], unpack(heads))
    redis.call('HINCRBY', KEYS[1], 'fifo', incoming)
    save('ok')
    emit(KEYS[1], KEYS[12], 'message.published', NAME,
        '{"ids":[' .. table.concat(ids, ',') .. ']}')
    wake(KEYS[10], incoming)
    return 'ok'
end

--#include messages.lua

local q = queue_keys(NAME, 1)

local incoming = (#ARGV - 8) / 8
local results, fresh, window, keyed, originals = {}, {}, ARGV[6], 16, {}
for index = 1, incoming do
    local from = 8 * index + 1
    local id, first = ARGV[from], nil
    if ARGV[from + 6] == '1' then
        keyed = keyed + 1
        -- Two messages of this batch may also share a dedup id.
        first = originals[KEYS[keyed]] or redis.call('GET', KEYS[keyed])
        if not first then originals[KEYS[keyed]] = id end
    end
    results[index] = first or id
    if not first then table.insert(fresh, from) end
end
if would_overflow(#fresh) then return 'full' end
for key, id in pairs(originals) do redis.call('SET', key, id, 'PX', window) end
local ids, ready = {}, 0
local priorities, dues, groups = {}, {}, {}
for index, from in ipairs(fresh) do
    local delay, due, ttl = tonumber(ARGV[from + 2]), ARGV[from + 3], tonumber(ARGV[from + 4])
    if delay > 0 then due = text(now + delay) end
    priorities[index], dues[index], groups[index] = ARGV[from + 1], due, cjson.encode(ARGV[from + 5])
    enqueue(q, ARGV[from], {
        at = NOW, priority = ARGV[from + 1], group = ARGV[from + 5], due = due, source = '',
        error = '', expires = ttl > 0 and text(now + ttl) or '0', tail = ARGV[from + 7],
    })
    table.insert(ids, ARGV[from])
    ready = ready + 1
end
local result = #fresh == incoming and 'ok' or 'as ' .. table.concat(results, ' ')
save(result)
if #ids > 0 then
    emit(q.config, q.events, 'message.published', NAME, '{"ids":' .. json_ids(ids) .. ',"priorities":['
        .. table.concat(priorities, ',') .. '],"dues":[' .. table.concat(dues, ',') .. '],"groups":['
        .. table.concat(groups, ',') .. ']}')
    -- Notify for delayed messages too, so that waiters learn when to poll again.
    wake(q.waiters, ready)
end
return result

-- Reserve messages, or register a waiter if there are none.
--
--   ARGV[4]    how long to save the result, in milliseconds
--   ARGV[5]    the maximum number of messages
--   ARGV[6]    the visibility timeout, in microseconds
--   ARGV[7]    max attempts; 0 if the queue has no dead-letter queue
--   ARGV[8]    the waiter, as 'channel op'
--   ARGV[9]    how long to keep the waiter, in microseconds; 0 to not register it
--   Returns    'undeclared', or a list of:
--              1 if dead_letter.lua must run, otherwise 0;
--              microseconds until a message may become ready without a notification, or 0 if
--              this call hit its cleanup limit and should be repeated;
--              then either 'block', the block heads and each block's lines,
--              or for each message its id, attempts, suspect flag, error and record
--#include prelude.lua
local state = redis.call('HMGET', KEYS[1], 'd', 'pc', 'fifo')
if not state[1] then return 'undeclared' end

-- Append the lines of these blocks to the reply.
local function with_lines(heads, reply)
    local _, _, seqs = parse_heads(heads)
    for _, lines in ipairs(redis.call('HMGET', KEYS[16], unpack(seqs))) do
        reply[#reply + 1] = lines
    end
    return reply
end

-- Append those of the given messages that this op id still holds to the reply.
local function append_reserved(ids, reply)
    local all, attempt_entries = redis.call('HMGET', KEYS[2], unpack(ids)),
        redis.call('HMGET', KEYS[6], unpack(ids))
    for index, id in ipairs(ids) do
        local attempts, op, suspect, error =
            string.match(attempt_entries[index] or '', '^(%d+)\n([^\n]*)\n(%d)\n(.*)$')
        if op == OP and all[index] then
            local size = #reply
            reply[size + 1], reply[size + 2], reply[size + 3] = id, attempts, suspect
            reply[size + 4], reply[size + 5] = error, all[index]
        end
    end
    return reply
end

local saved = redis.call('GET', KEYS[11])
if saved then
    local heads, ids = redis.call('HGET', KEYS[15], OP), {}
    if heads then return with_lines(heads, {0, 0, 'block', heads}) end
    for id in string.gmatch(saved, '[^ ",]+') do table.insert(ids, id) end
    return append_reserved(ids, {0, 60000000})
end

-- Return the expired ids among the first `number` ready ones, and how many precede the first.
local function expired_at_front(number)
    local ids, expired = redis.call('ZRANGE', KEYS[3], 0, number - 1), {}
    local live = #ids
    if #ids == 0 then return expired, live end
    for index, ends in ipairs(redis.call('ZMSCORE', KEYS[9], unpack(ids))) do
        if ends and tonumber(ends) <= now then
            table.insert(expired, ids[index])
            live = math.min(live, index - 1)
        end
    end
    return expired, live
end

local has_exhausted, more = 0, false   -- `more`: expired messages are left for the next call
-- When there is nothing to clean up, this costs three reads and skips the include.
if redis.call('ZCOUNT', KEYS[5], '-inf', NOW) + redis.call('ZCOUNT', KEYS[4], '-inf', NOW)
        + redis.call('ZCOUNT', KEYS[9], '-inf', NOW) > 0 then
    redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory: see prelude.lua
    --#include messages.lua
    --#include due_messages.lua
    local q = queue_keys(NAME, 1)
    -- Leases come first, because a message whose lease just ended may itself have expired.
    has_exhausted = requeue_expired_leases(q, tonumber(ARGV[7]))
    expire(q, BATCH_MAX)
    promote_due(q)
    more = state[2] ~= '1' and redis.call('ZCOUNT', KEYS[9], '-inf', NOW) > 0
    if more then delete_expired(q, (expired_at_front(CLEANUP_MAX))) end
end

local popped, before_fifo = {}, nil
local wanted = tonumber(ARGV[5])

-- Pop the blocks that are next in order and fit into this call without being split.
local function blocks()
    local first = redis.call('ZRANGE', KEYS[3], 0, 0, 'WITHSCORES')[2]
    local found, got = {}, 0
    repeat
        local head = redis.call('LPOP', KEYS[14])
        if not head then break end
        local seq, _, number = string.match(head, HEAD)
        if first and tonumber(first) < score(0, seq) then
            redis.call('LPUSH', KEYS[14], head)
            before_fifo = score(0, seq)
            break
        end
        if got + number > wanted then
            if got == 0 then split_ready_block(head) else redis.call('LPUSH', KEYS[14], head) end
            break
        end
        found[#found + 1], got = head, got + number
    until got == wanted
    return table.concat(found, '\n'), got
end

if state[2] ~= '1' and state[3] and state[3] ~= '0' then
    local heads, got = blocks()
    if got > 0 then
        local _, ids = parse_heads(heads)
        local ends = text(now + ARGV[6])
        redis.call('HSET', KEYS[15], OP, heads)
        redis.call('ZADD', KEYS[5], ends, '\0' .. OP)
        redis.call('HINCRBY', KEYS[1], 'fifo', -got)
        redis.call('HINCRBY', KEYS[1], 'held', got)
        redis.call('HINCRBY', KEYS[1], 'delivered', got)
        redis.call('SET', KEYS[11], ids, 'PX', ARGV[4])
        if ARGV[9] ~= '0' then redis.call('ZREM', KEYS[10], ARGV[8]) end
        emit(KEYS[1], KEYS[12], 'message.taken', NAME, '{"ids":[' .. ids
            .. '],"attempts":[1' .. string.rep(',1', got - 1) .. '],"until":' .. ends .. '}')
        return with_lines(heads, {has_exhausted, 0, 'block', heads})
    end
end

if more then wanted = select(2, expired_at_front(wanted)) end
if state[2] ~= '1' and wanted > 0 then
    popped = redis.call('ZPOPMIN', KEYS[3], wanted)
    -- Put back the messages that follow a suspect, or that come after the next block.
    local alone = #popped > 0 and tonumber(popped[2]) < 0
    local kept, others = {}, {}
    for index = 1, #popped, 2 do
        local stays = alone and index > 1 or before_fifo and tonumber(popped[index + 1]) > before_fifo
        if stays then
            table.insert(others, popped[index + 1])
            table.insert(others, popped[index])
        else
            table.insert(kept, popped[index])
            table.insert(kept, popped[index + 1])
        end
    end
    if #others > 0 then redis.call('ZADD', KEYS[3], unpack(others)) end
    popped = kept
end
if #popped == 0 then
    -- A live message may be behind the expired ones.
    if more then return {has_exhausted, '0'} end
    -- This is the first write, which must not need memory: see prelude.lua.
    if state[2] == '1' then redis.call('ZREM', KEYS[10], '') end
    if ARGV[9] ~= '0' then
        redis.call('ZADD', KEYS[10], text(now + ARGV[9]), ARGV[8])
    else
        redis.call('ZREM', KEYS[10], ARGV[8])
    end
    local next_at
    for _, key in ipairs({KEYS[4], KEYS[5]}) do
        local first = redis.call('ZRANGE', key, 0, 0, 'WITHSCORES')
        if first[2] and (not next_at or tonumber(first[2]) < next_at) then
            next_at = tonumber(first[2])
        end
    end
    return {has_exhausted, text(next_at and math.max(0, next_at - now) or 60000000)}
end

local ids, leases, attempt_entries = {}, {}, {}
for index = 1, #popped, 2 do ids[(index + 1) / 2] = popped[index] end
local all, before = redis.call('HMGET', KEYS[2], unpack(ids)),
    redis.call('HMGET', KEYS[6], unpack(ids))
local ends, reply, attempts_of = text(now + ARGV[6]), {has_exhausted, 0}, {}
local first_taken = '1\n' .. OP .. '\n0\n'
for index = 1, #ids do
    local id, raw, attempts, suspect, error = ids[index], before[index], '1', '0', ''
    if raw then
        attempts, suspect, error = string.match(raw, '^(%d+)\n[^\n]*\n(%d)\n(.*)$')
        attempts = tostring(attempts + 1)
        -- Keep the suspect flag, so that a retry of this call returns the same values.
        attempt_entries[2 * index] = attempts .. '\n' .. OP .. '\n' .. suspect .. '\n' .. error
    else
        attempt_entries[2 * index] = first_taken
    end
    attempt_entries[2 * index - 1] = id
    leases[2 * index - 1], leases[2 * index] = ends, id
    attempts_of[index] = attempts
    local to = 5 * index - 2
    reply[to], reply[to + 1], reply[to + 2] = id, attempts, suspect
    reply[to + 3], reply[to + 4] = error, all[index]
end
redis.call('ZADD', KEYS[5], unpack(leases))
redis.call('HSET', KEYS[6], unpack(attempt_entries))
if redis.call('EXISTS', KEYS[9]) == 1 then redis.call('ZREM', KEYS[9], unpack(ids)) end
redis.call('SET', KEYS[11], table.concat(ids, ' '), 'PX', ARGV[4])
redis.call('HINCRBY', KEYS[1], 'delivered', #ids)
if ARGV[9] ~= '0' then redis.call('ZREM', KEYS[10], ARGV[8]) end
emit(KEYS[1], KEYS[12], 'message.taken', NAME, '{"ids":' .. json_ids(ids) .. ',"attempts":['
    .. table.concat(attempts_of, ',') .. '],"until":' .. ends .. '}')
return reply

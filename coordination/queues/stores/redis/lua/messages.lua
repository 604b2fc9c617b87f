-- Functions that move messages between states. Scripts include this file after `prelude.lua`.

local CLEANUP_MAX = 100     -- messages handled per call, because a script blocks the server
local BLOCKS_MAX = 4
local BATCH_MAX = 1000
local SUSPECT = 1e15

-- Return the keys of the queue that starts at KEYS[first].
local function queue_keys(name, first)
    return {
        name = name, config = KEYS[first], messages = KEYS[first + 1], ready = KEYS[first + 2],
        delayed = KEYS[first + 3], inflight = KEYS[first + 4], taken = KEYS[first + 5],
        grouped = KEYS[first + 6], busy = KEYS[first + 7], expiring = KEYS[first + 8],
        waiters = KEYS[first + 9], answer = KEYS[first + 10], events = KEYS[first + 11],
        names = KEYS[first + 12], fifo = KEYS[first + 13],
    }
end

local PATTERN = '^(%d+)\n(%d+)\n(%d)\n([^\n]*)\n(%d+)\n(%d+)\n([^\n]*)\n([^\n]*)\n(.*)$'

-- Decode a message record. `tail` is the headers and the body, as two lines of JSON.
local function decode_message(record)
    local m = {}
    m.seq, m.at, m.priority, m.group, m.expires, m.due, m.source, m.error, m.tail =
        string.match(record, PATTERN)
    return m
end

local function encode_message(m)
    return m.seq .. '\n' .. m.at .. '\n' .. m.priority .. '\n' .. m.group .. '\n' .. m.expires
        .. '\n' .. m.due .. '\n' .. m.source .. '\n' .. m.error .. '\n' .. m.tail
end

local function decode_attempt(raw)
    if not raw then return {attempts = 0, op = '', suspect = '0', error = ''} end
    local t = {}
    t.attempts, t.op, t.suspect, t.error = string.match(raw, '^(%d+)\n([^\n]*)\n(%d)\n(.*)$')
    t.attempts = tonumber(t.attempts)
    return t
end

local function save_attempt(q, id, t)
    redis.call('HSET', q.taken, id,
        t.attempts .. '\n' .. t.op .. '\n' .. t.suspect .. '\n' .. t.error)
end

local function count(q, what, number)
    if number > 0 then redis.call('HINCRBY', q.config, what, number) end
end

-- Return the length that counts towards max_length: messages in any state, plus the capacity that
-- transactions have reserved.
local function length(q)
    local blocks = redis.call('HMGET', q.config, 'fifo', 'held', 'rooms')
    return redis.call('HLEN', q.messages) + (blocks[1] or 0) + (blocks[2] or 0) + (blocks[3] or 0)
end

local function group_member(m, id)
    return m.group .. '\0' .. string.format('%015d', m.seq) .. '\0' .. id
end

-- Make a message ready, or delayed until `due`. It must be the first of its group, if it has one.
local function place(q, id, m, due)
    if due > now then
        redis.call('ZADD', q.delayed, text(due), id)
    else
        redis.call('ZADD', q.ready, score(tonumber(m.priority), tonumber(m.seq)), id)
    end
    if m.expires ~= '0' then redis.call('ZADD', q.expiring, m.expires, id) end
end

-- Put a suspect, which may have crashed its consumer, ahead of all other messages.
local function place_suspect(q, id, m)
    redis.call('ZADD', q.ready, tonumber(m.seq) - SUSPECT, id)
    if m.expires ~= '0' then redis.call('ZADD', q.expiring, m.expires, id) end
end

-- Append a new or transferred message to the queue.
local function enqueue(q, id, m)
    m.seq = text(redis.call('HINCRBY', q.config, 's', 1))
    redis.call('HSET', q.messages, id, encode_message(m))
    if m.group ~= '' and redis.call('HSETNX', q.busy, m.group, id) == 0 then
        redis.call('ZADD', q.grouped, 0, group_member(m, id))
        if m.expires ~= '0' then redis.call('ZADD', q.expiring, m.expires, id) end
    else
        place(q, id, m, tonumber(m.due))
    end
end

-- Make the next message of a group deliverable. Return whether there was one.
local function next_of_group(q, group)
    local found = redis.call('ZRANGEBYLEX', q.grouped, '[' .. group .. '\0', '(' .. group .. '\1',
        'LIMIT', 0, 1)[1]
    if not found then
        redis.call('HDEL', q.busy, group)
        return false
    end
    redis.call('ZREM', q.grouped, found)
    local id = string.match(found, '^[^%z]*%z[^%z]*%z(.*)$')
    redis.call('HSET', q.busy, group, id)
    local m = decode_message(redis.call('HGET', q.messages, id))
    place(q, id, m, tonumber(m.due))
    return true
end

-- Delete a message. Return 1 if that unblocked the next message of its group, otherwise 0.
local function drop(q, id, m)
    redis.call('HDEL', q.messages, id)
    redis.call('HDEL', q.taken, id)
    redis.call('ZREM', q.inflight, id)
    redis.call('ZREM', q.ready, id)
    redis.call('ZREM', q.delayed, id)
    if m.expires ~= '0' then redis.call('ZREM', q.expiring, id) end
    if m.group == '' then return 0 end
    if redis.call('HGET', q.busy, m.group) ~= id then
        redis.call('ZREM', q.grouped, group_member(m, id))
        return 0
    end
    return next_of_group(q, m.group) and 1 or 0
end

-- Move a message to the end of another queue and reset its attempts.
local function transfer(from, to, id, m)
    local freed = drop(from, id, m)
    m.due = '0'
    enqueue(to, id, m)
    return freed
end

-- Delete messages that are not in flight, with a fixed number of commands unless they have groups.
local function delete_expired(q, ids)
    if #ids == 0 then return end
    local waiting, unblocked = {}, {}
    if redis.call('EXISTS', q.busy) == 1 then
        for index, record in ipairs(redis.call('HMGET', q.messages, unpack(ids))) do
            local m = decode_message(record)
            if m.group ~= '' then
                if redis.call('HGET', q.busy, m.group) == ids[index] then
                    table.insert(unblocked, m.group)
                else
                    table.insert(waiting, group_member(m, ids[index]))
                end
            end
        end
    end
    for _, key in ipairs({q.messages, q.taken}) do redis.call('HDEL', key, unpack(ids)) end
    for _, key in ipairs({q.ready, q.delayed, q.expiring}) do redis.call('ZREM', key, unpack(ids)) end
    if #waiting > 0 then redis.call('ZREM', q.grouped, unpack(waiting)) end
    for _, group in ipairs(unblocked) do next_of_group(q, group) end
    count(q, 'expired', #ids)
    emit(q.config, q.events, 'message.expired', q.name, '{"ids":' .. json_ids(ids) .. '}')
end

-- Delete up to `limit` expired messages.
local function expire(q, limit)
    delete_expired(q, redis.call('ZRANGEBYSCORE', q.expiring, '-inf', NOW, 'LIMIT', 0, limit))
end

-- Delete expired messages so that they do not count towards max_length.
local function make_room(q)
    expire(q, 2 * BATCH_MAX)
end

-- Requeue messages whose lease expired as suspects, since one may have crashed its consumer. Return
-- 1 if any were on their last attempt; `dead_letter.lua` handles those.
local function requeue_expired_leases(q, max_attempts)
    local expired = redis.call('ZRANGEBYSCORE', q.inflight, '-inf', NOW, 'LIMIT', 0, CLEANUP_MAX)
    local ids, scattered = {}, 0
    for _, id in ipairs(expired) do
        if string.byte(id) ~= 0 then
            table.insert(ids, id)
        elseif scattered < BLOCKS_MAX then
            scattered = scattered + 1
            split_reserved_blocks(string.sub(id, 2))
        end
    end
    if scattered > 0 then
        -- Read again to include the split messages. Further blocks wait for the next call.
        ids = {}
        expired = redis.call('ZRANGEBYSCORE', q.inflight, '-inf', NOW, 'LIMIT', 0, BATCH_MAX)
        for _, id in ipairs(expired) do
            if string.byte(id) ~= 0 then table.insert(ids, id) end
        end
    end
    if #ids == 0 then return 0 end
    local all, attempt_entries = redis.call('HMGET', q.messages, unpack(ids)),
        redis.call('HMGET', q.taken, unpack(ids))
    local retried_ids, has_exhausted = {}, 0
    for index, id in ipairs(ids) do
        local m, t = decode_message(all[index]), decode_attempt(attempt_entries[index])
        if max_attempts > 0 and t.attempts >= max_attempts then
            has_exhausted = 1
        else
            t.op, t.suspect = '', '1'
            save_attempt(q, id, t)
            redis.call('ZREM', q.inflight, id)
            place_suspect(q, id, m)
            table.insert(retried_ids, id)
        end
    end
    if #retried_ids > 0 then
        count(q, 'lapsed', #retried_ids)
        emit(q.config, q.events, 'message.lapsed', q.name, '{"ids":' .. json_ids(retried_ids) .. '}')
    end
    return has_exhausted
end

-- Count and announce messages that entered a dead-letter queue.
local function on_dead_lettered(dead, ids, source)
    count(dead, 'moved_in', #ids)
    emit(dead.config, dead.events, 'message.buried', dead.name,
        '{"ids":' .. json_ids(ids) .. ',"source":' .. cjson.encode(source) .. '}')
    wake(dead.waiters, #ids)
end

-- Split blocks, up to the sequence number `last`, until `ready` has the first `number` messages.
local function split_front(q, number, last)
    while true do
        local head = redis.call('LINDEX', q.fifo, 0)
        local seq = head and tonumber(string.match(head, '^%d+'))
        if not seq or seq > last then return end
        if redis.call('ZCOUNT', q.ready, '-inf', text(score(0, seq))) >= number then return end
        split_ready_block(redis.call('LPOP', q.fifo))
    end
end

-- Run one step of a bulk operation over the ready, delayed and grouped messages that were in the
-- queue when the first step started, removing up to `limit`. `visit` returns whether it removed the
-- message and whether that unblocked the next of its group. That message is visited next, so a
-- group moves as a unit even if other messages lie in between.
--
-- Return the removed ids and the next step's cursor, or '' when done. The cursor counts skipped
-- messages by position, so one can be missed if a consumer takes an earlier message.
--
-- A cursor can instead be '=' and a list of '<seq> <id> ', to visit only those messages. The
-- returned cursor is then not empty if the limit was reached before the end of the list.
local function walk(q, limit, cursor, visit)
    if string.sub(cursor, 1, 1) == '=' then
        local taken = {}
        for seq, id in string.gmatch(cursor, '(%d+) (%S+)') do
            local raw = redis.call('HGET', q.messages, id)
            local m = raw and decode_message(raw)
            if m and m.seq == seq and not redis.call('ZSCORE', q.inflight, id) then
                if #taken == limit then return taken, '=' end
                local removed, unblocked = visit(id, m)
                if removed then table.insert(taken, id) end
                wake(q.waiters, unblocked)
            end
        end
        return taken, ''
    end
    local places = {q.ready, q.delayed, q.grouped}
    local last, phase, skipped, group = string.match(cursor, '^(%d+):(%d):(%d+):(.*)$')
    last = tonumber(last or redis.call('HGET', q.config, 's') or 0)
    phase, skipped = tonumber(phase or 1), tonumber(skipped or 0)
    local taken, freed, unfinished = {}, 0, ''

    -- Visit a message and then its group's successors. Return whether the message was removed.
    local function follow(id, m)
        local first = #taken
        while m and tonumber(m.seq) <= last do
            if #taken == limit then
                unfinished = m.group
                break
            end
            local removed, unblocked = visit(id, m)
            if not removed then break end
            table.insert(taken, id)
            if unblocked == 0 then return true end
            id = redis.call('HGET', q.busy, m.group)
            m = decode_message(redis.call('HGET', q.messages, id))
        end
        if #taken == first then return false end
        freed = freed + 1
        return true
    end

    local id = group and group ~= '' and redis.call('HGET', q.busy, group)
    if id and not redis.call('ZSCORE', q.inflight, id) then
        follow(id, decode_message(redis.call('HGET', q.messages, id)))
    end
    if phase == 1 then split_front(q, skipped + limit, last) end
    local found = #taken < limit
        and redis.call('ZRANGE', places[phase], skipped, skipped + limit - 1) or {}
    local examined = 0
    if #found > 0 then
        local ids = found
        if phase == 3 then
            ids = {}
            for index, member in ipairs(found) do
                ids[index] = string.match(member, '^[^%z]*%z[^%z]*%z(.*)$')
            end
        end
        for index, raw in ipairs(redis.call('HMGET', q.messages, unpack(ids))) do
            if #taken == limit then break end
            examined = index
            if not (raw and follow(ids[index], decode_message(raw))) then skipped = skipped + 1 end
        end
    end
    if #taken < limit and examined < limit then phase, skipped = phase + 1, 0 end
    wake(q.waiters, freed)
    if phase > 3 then return taken, '' end
    return taken, text(last) .. ':' .. phase .. ':' .. skipped .. ':' .. unfinished
end

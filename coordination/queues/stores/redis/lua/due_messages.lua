-- Makes delayed messages ready. `reserve.lua` includes this file after `messages.lua`.

local SCORE_STEP = 1 / 512  -- the smallest difference that a double holds at every priority

-- Return the next due messages, by due time and then in order of arrival.
local function due_messages(q)
    local function due_until(time, limit)
        return redis.call('ZRANGEBYSCORE', q.delayed, '-inf', time, 'WITHSCORES', 'LIMIT', 0, limit)
    end
    local found = due_until(NOW, CLEANUP_MAX)
    -- Redis orders equal due times by id, so do not stop within a batch that has one delay.
    if #found == 2 * CLEANUP_MAX then found = due_until(found[#found], CLEANUP_MAX + BATCH_MAX) end
    local messages = {}
    for index = 1, #found, 2 do
        local id = found[index]
        local seq, priority = string.match(redis.call('HGET', q.messages, id), '^(%d+)\n%d+\n(%d)')
        table.insert(messages, {
            id = id, due = tonumber(found[index + 1]), seq = tonumber(seq),
            priority = tonumber(priority),
        })
    end
    table.sort(messages, function(a, b)
        if a.due ~= b.due then return a.due < b.due end
        return a.seq < b.seq
    end)
    return messages
end

-- Return a score that no ready message of this priority exceeds, even in a block.
local function last_score(q, priority)
    local newest = score(priority, redis.call('HGET', q.config, 's') or 0)
    local behind = redis.call('ZREVRANGEBYSCORE', q.ready, '(' .. text(score(priority - 1, 0)),
        text(newest), 'WITHSCORES', 'LIMIT', 0, 1)[2]
    return tonumber(behind or newest)
end

-- Put due messages behind the ready ones, which they could otherwise starve. They get fractional
-- scores, because a new sequence number would count as a published message.
local function promote_due(q)
    local ids, places, last_scores = {}, {}, {}
    for _, m in ipairs(due_messages(q)) do
        local previous = last_scores[m.priority] or last_score(q, m.priority)
        last_scores[m.priority] = previous + SCORE_STEP
        table.insert(ids, m.id)
        table.insert(places, last_scores[m.priority])
        table.insert(places, m.id)
    end
    if #ids == 0 then return end
    redis.call('ZREM', q.delayed, unpack(ids))
    redis.call('ZADD', q.ready, unpack(places))
end

-- Functions for holders and the wait queue. They are inserted at a script's include marker.

local SERVED_MAX = 64      -- handovers per call, because a script blocks the whole server

local PACKED = '^' .. string.rep('([^\n]*)\n', 10) .. '(.*)$'

local function unpack_record(packed)
    local record = {}
    record.state, record.mode, record.limit, record.token, record.since, record.ends, record.ttl,
        record.revoke, record.index, record.channel, record.requester = string.match(packed, PACKED)
    return record
end

local function packed(record)
    return pack(record.state, record.mode, record.limit, record.token, record.since, record.ends,
        record.ttl, record.revoke, record.index, record.channel, record.requester)
end

local function record_json(record)
    return claim_json(record.mode, record.limit, record.ends, record.requester)
end

-- Return the current holders by id, and their number. Expired holders are removed.
local function holders()
    local current, count = {}, 0
    local all = redis.call('HGETALL', HELD)
    for index = 1, #all, 2 do
        local id, record = all[index], unpack_record(all[index + 1])
        if tonumber(record.ends) > now then
            current[id] = record
            count = count + 1
        else
            redis.call('HDEL', HELD, id)
            emit('lock.expired', id, record.token, '{"state":"' .. record.state .. '"}')
        end
    end
    return current, count
end

-- The same rule as in `core/grant_rules.py`. Barriers are handled in `serve_queue`.
local function compatible(record, current, count)
    if record.mode == 'permit' then return count < tonumber(record.limit) end
    if count == 0 then return true end
    if record.mode ~= 'shared' then return false end
    for _, holder in pairs(current) do
        if holder.mode ~= 'shared' then return false end
    end
    return true
end

-- Make a request a holder. The id of its event becomes its token.
local function grant(id, record, state, lease_ms)
    record.since = NOW
    record.ends = text(now + lease_ms * 1000)
    record.state = state
    local event = state == 'held' and 'lock.granted' or 'lock.handed'
    record.token = emit(event, id, '', record_json(record))
    redis.call('HSET', HELD, id, packed(record))
    return record
end

local function leave_queue(id)
    redis.call('ZREM', QUEUE, id)
    redis.call('HDEL', WAITING, id)
end

-- Return the first `wanted` live waiters in order, and remove the expired ones ahead of them. Also
-- return whether it stopped at SERVED_MAX of those.
local function first_live_waiters(wanted)
    local live, dropped = {}, 0
    while #live < wanted and dropped < SERVED_MAX do
        local id = redis.call('ZRANGE', QUEUE, #live, #live)[1]
        if not id then break end
        local raw = redis.call('HGET', WAITING, id)
        local record = raw and unpack_record(raw)
        if record and tonumber(record.ends) > now then
            table.insert(live, {id = id, record = record})
        else
            leave_queue(id)
            dropped = dropped + 1
            if record then emit('lock.gave_up', id, '0', '{}') end
        end
    end
    return live, dropped == SERVED_MAX
end

-- Hand the lock to a waiter, which must confirm within HANDOVER_TTL_MS. A barrier party blocks no
-- one, so it gets its full TTL. The notification carries the whole lease, which saves a round trip.
local function hand_over(waiter, current)
    leave_queue(waiter.id)
    local record = waiter.record
    local claim_ms = record.mode == 'party' and tonumber(record.ttl) or HANDOVER_TTL_MS
    current[waiter.id] = grant(waiter.id, record, 'handed', claim_ms)
    redis.call('PUBLISH', record.channel, waiter.id .. ' '
        .. granted_reply(record.token, record.since, record.ends, record.revoke, record.index))
end

-- Hand the lock to the waiters at the head of the queue that can have it now. Return true if it
-- stopped at SERVED_MAX, so that more of them may be left.
local function serve_queue(current, count)
    for _ = 1, SERVED_MAX do
        local first, stopped = first_live_waiters(1)
        local head = first[1]
        if not head then return stopped end
        if head.record.mode == 'party' then
            local wanted = tonumber(head.record.limit)
            if redis.call('ZCARD', QUEUE) < wanted then return end
            local parties, parties_stopped = first_live_waiters(wanted)
            if #parties < wanted then return parties_stopped end
            for index, each in ipairs(parties) do
                each.record.index = tostring(index - 1)
                hand_over(each, current)
            end
        elseif compatible(head.record, current, count) then
            hand_over(head, current)
        else
            return
        end
        count = count + 1
    end
    return true
end

-- Return when the earliest lease expires, in microseconds, or nil if there are no holders.
local function first_expiry(current)
    local first
    for _, record in pairs(current) do
        local ends = record.removable or tonumber(record.ends)
        if not first or ends < first then first = ends end
    end
    return first
end

-- Set the expiry of the lock's keys, so that Redis deletes them if the lock is abandoned.
local function set_key_expiry(current)
    local latest = now
    for _, record in pairs(current) do latest = math.max(latest, tonumber(record.ends)) end
    local key_ttl = text((latest - now) / 1000 + ABANDONED_MS)
    redis.call('PEXPIRE', HELD, key_ttl)
    if redis.call('PEXPIRE', QUEUE, key_ttl) == 1 then
        redis.call('PEXPIRE', WAITING, key_ttl)
    else
        redis.call('SREM', CONTENDED, KIND .. ' ' .. NAME)
    end
end

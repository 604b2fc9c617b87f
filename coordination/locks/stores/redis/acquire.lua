-- Acquire the lock, join its queue, or poll an earlier request with the same id.
--
--     ARGV[4]  id          request id; a retry gets the first result
--     ARGV[5]  mode        exclusive | shared | permit | party
--     ARGV[6]  limit       number of permits or parties
--     ARGV[7]  ttl         length of the lease, in ms
--     ARGV[8]  waiter_ttl  how long to stay queued without a heartbeat, in ms; 0 does not queue
--     ARGV[9]  result_ttl  how long the result is remembered, in ms
--     ARGV[10] channel     Pub/Sub channel of the caller's process
--     ARGV[11] requester   JSON for the history
--     ARGV[12] grace       optional: the grace period, in ms
--     ARGV[13] presence    with it, the caller's presence on this server
--
-- Returns one of:
--
--     the string built by `granted_reply`
--     {'waiting', position from 1, microseconds until the current lease expires, now}
--     {'busy', microseconds until the current lease expires}
--     {'missed', microseconds, one of the two above}   a holder may be gone; ask again then
--     {'over', token}      this request has already finished
--     {'parties', limit}   the barrier's waiters passed another number; nothing was changed
--#include prelude.lua
local id, mode, ttl, waiter_ttl = ARGV[4], ARGV[5], tonumber(ARGV[7]), tonumber(ARGV[8])
local holder_channel = ARGV[12] and text(now + ARGV[12] * 1000) .. ' ' .. ARGV[13] or ARGV[10]

-- Fast path for a new request on a free lock. It comes before the shared functions, because
-- defining them takes longer than this whole path.
if mode ~= 'party' and not op_id_result and redis.call('EXISTS', HELD, QUEUE, RESULT) == 0 then
    if not has_op_id then
        --#only_calls HSET PEXPIRE SET
    end
    local since, ends = NOW, text(now + ttl * 1000)
    local token = emit('lock.granted', id, '', claim_json(mode, ARGV[6], ends, ARGV[11]))
    redis.call('HSET', HELD, id,
        pack('held', mode, ARGV[6], token, since, ends, ARGV[7], '', '0', holder_channel, ARGV[11]))
    redis.call('PEXPIRE', HELD, text(ttl + ABANDONED_MS))
    -- If the lease outlasts the result TTL, the lease itself identifies a retry.
    if tonumber(ARGV[9]) > ttl then save_result(token, ARGV[9]) end
    return granted_reply(token, since, ends, '', '0')
end

--#include exclusive_holder.lua

-- Fast path for a new request that queues behind one exclusive holder.
if mode ~= 'party' and waiter_ttl > 0 then
    local all = redis.call('HGETALL', HELD)
    local ends = all[1] and not all[3] and all[1] ~= id and excludes_until(all[2])
    if ends and ends > now and not op_id_result and redis.call('EXISTS', RESULT) == 0 then
        local waiter_ends = text(now + waiter_ttl * 1000)
        local packed = pack('waiting', mode, ARGV[6], '0', NOW, waiter_ends, ARGV[7], '', '0',
            ARGV[10], ARGV[11])
        if redis.call('HSETNX', WAITING, id, packed) == 1 then
            local waiting = claim_json(mode, ARGV[6], waiter_ends, ARGV[11])
            redis.call('ZADD', QUEUE, emit('lock.waiting', id, '0', waiting), id)
            local position = redis.call('ZCARD', QUEUE)
            if position == 1 then
                -- Heartbeats extend this expiry.
                local key_ttl = text((ends - now) / 1000 + ABANDONED_MS)
                redis.call('PEXPIRE', QUEUE, key_ttl)
                redis.call('PEXPIRE', WAITING, key_ttl)
                redis.call('SADD', CONTENDED, KIND .. ' ' .. NAME)
            end
            return {'waiting', position, text(ends - now), NOW}
        end
    end
end

--#include wait_queue.lua
--#include gone_holders.lua

-- Polling confirms a handover, so the full lease starts now.
local function held(record)
    if record.state == 'handed' then
        record.state = 'held'
        record.ends = text(now + ttl * 1000)
        record.channel = holder_channel
        redis.call('HSET', HELD, id, packed(record))
        save_result(record.token, ARGV[9])
        emit('lock.granted', id, record.token, record_json(record))
    elseif record.channel ~= holder_channel and string.match(record.channel, '^%d+ ') then
        -- The caller counts the grace period from this retry.
        record.channel = holder_channel
        redis.call('HSET', HELD, id, packed(record))
    end
    return granted_reply(record.token, record.since, record.ends, record.revoke, record.index)
end

-- A holder's call does not read the other holders, because there may be many.
local own = redis.call('HGET', HELD, id)
own = own and unpack_record(own)
if own and tonumber(own.ends) > now then
    local reply, key_ttl = held(own), (own.ends - now) / 1000 + ABANDONED_MS
    if redis.call('PTTL', HELD) < key_ttl then redis.call('PEXPIRE', HELD, text(key_ttl)) end
    return reply
end

local current, count = live_holders()
local function granted()
    local reply = held(current[id])
    set_key_expiry(current)
    return reply
end

local stored_result = op_id_result or redis.call('GET', RESULT)
if stored_result then return {'over', stored_result} end

serve_queue(current, count)
if current[id] then return granted() end

if mode == 'party' then
    local head = first_live_waiters(1)[1]
    if head and head.record.limit ~= ARGV[6] then return {'parties', head.record.limit} end
end

local record = {
    state = 'waiting', mode = mode, limit = ARGV[6], token = '0', since = NOW,
    ends = text(now + math.max(waiter_ttl, 1) * 1000), ttl = ARGV[7], revoke = '', index = '0',
    channel = ARGV[10], requester = ARGV[11],
}
count = redis.call('HLEN', HELD)
if mode ~= 'party' and redis.call('EXISTS', QUEUE) == 0 and compatible(record, current, count) then
    record.channel = holder_channel
    current[id] = grant(id, record, 'held', ttl)
    save_result(record.token, ARGV[9])
    return granted()
end
if waiter_ttl > 0 or mode == 'party' then
    local existing = redis.call('HGET', WAITING, id)
    if existing then
        record.since = unpack_record(existing).since
    else
        redis.call('ZADD', QUEUE, emit('lock.waiting', id, '0', record_json(record)), id)
        redis.call('SADD', CONTENDED, KIND .. ' ' .. NAME)
    end
    redis.call('HSET', WAITING, id, packed(record))
end
if mode == 'party' then
    serve_queue(current, count)
    if current[id] then return granted() end
    if waiter_ttl == 0 then
        leave_queue(id)
        emit('lock.gave_up', id, '0', '{}')
    end
end
set_key_expiry(current)
local left = text(math.max(0, (first_expiry(current) or now + NO_LEASE_MS * 1000) - now))
local position = redis.call('ZRANK', QUEUE, id)
local blocked = position and {'waiting', position + 1, left, NOW} or {'busy', left}
return second_look_at and {'missed', text(second_look_at - now), blocked} or blocked

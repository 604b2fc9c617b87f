-- Functions for holders whose process has ended. They follow wait_queue.lua.
--#include presence.lua

-- A waiter that is alive has a heartbeat each second, and a TTL of 8 s.
local SILENT_MS, WAITER_TTL_MS = 1500, 8000

local SECOND_LOOK_MS, MISSED_TTL_MS = 250, 60000
local second_look_at  -- set if a holder is about to be removed

-- Return when a process without a subscription counts as gone: shortly after it was first missed.
-- The server may have just resumed after a stall, in which the process could not reconnect.
local function second_look(channel)
    local mark = 'missed ' .. channel
    local kept_until = tonumber(redis.call('ZSCORE', ALIVE, mark))
    if not kept_until or kept_until <= now then
        kept_until = now + MISSED_TTL_MS * 1000
        redis.call('ZADD', ALIVE, text(kept_until), mark)
        if redis.call('PTTL', ALIVE) < MISSED_TTL_MS then
            redis.call('PEXPIRE', ALIVE, MISSED_TTL_MS)
        end
    end
    local at = kept_until - (MISSED_TTL_MS - SECOND_LOOK_MS) * 1000
    if at > now then second_look_at = at end
    return at
end

-- Return from when a holder can be removed: the end of its grace period, unless its process has
-- outlived that with a subscription, or else the end of its lease. A restart or failover ends all
-- subscriptions, so only a presence on this run of the server counts.
local function end_of(record)
    local ends = tonumber(record.ends)
    local alive_until, server, channel = string.match(record.channel, '^(%d+) (%x+) (.+)$')
    if not alive_until then return ends end
    alive_until = tonumber(alive_until)
    if alive_until <= now then
        alive_until = tonumber(redis.call('ZSCORE', ALIVE, channel)) or alive_until
    end
    if alive_until > now then return math.min(ends, alive_until) end
    if is_subscribed(channel) ~= false or server ~= run_id() then return ends end
    return math.min(ends, second_look(channel))
end

-- Waiters may have died with a holder, and each would cost the time of a handover. One that is alive
-- joins the queue again.
local function drop_silent_waiters()
    for _, id in ipairs(redis.call('ZRANGE', QUEUE, 0, 999)) do
        local raw = redis.call('HGET', WAITING, id)
        local record = raw and unpack_record(raw)
        if record and tonumber(record.ends) <= now + (WAITER_TTL_MS - SILENT_MS) * 1000
            and tonumber(record.since) <= now - SILENT_MS * 1000
            and not is_subscribed(record.channel) then
            leave_queue(id)
            emit('lock.gave_up', id, '0', '{}')
        end
    end
end

-- Like `holders`, but also remove those that are gone. Each record gets `end_of` as `removable`.
local function live_holders()
    local current, before = holders()
    local count = before
    for id, record in pairs(current) do
        record.removable = end_of(record)
        if record.removable <= now then
            redis.call('HDEL', HELD, id)
            emit('lock.expired', id, record.token, '{"state":"held","reason":"disconnected"}')
            current[id] = nil
            count = count - 1
        end
    end
    if count < before then drop_silent_waiters() end
    return current, count
end

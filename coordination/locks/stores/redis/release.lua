-- Release the lock or leave its queue, and hand the lock to the next waiter.
--
--     ARGV[4] id
--     ARGV[5] result_ttl  how long the result is remembered, in ms
--     ARGV[6] details     JSON for the history
--
-- Returns 'released', 'left' (the request was waiting) or 'lost' (it expired or was never granted).
--#include prelude.lua
local id = ARGV[4]

-- Fast paths for a live holder. The general path below reads every holder, and there may be many.
local holder = redis.call('HGET', HELD, id)
if holder then
    local mode, token, ends = string.match(holder, '^%a+\n(%a+)\n%d+\n(%d+)\n%d+\n(%d+)\n')
    local head = tonumber(ends) > now and redis.call('ZRANGE', QUEUE, '0', '0')
    -- The holder blocks no waiter.
    if head and (not head[1] or mode == 'party') then
        if not has_op_id then
            --#only_calls SET
        end
        redis.call('HDEL', HELD, id)
        save_result('released', ARGV[5])
        emit('lock.released', id, token, ARGV[6])
        return 'released'
    end
    -- It is the only holder, and the queue starts with a live exclusive waiter.
    local packed = head and redis.call('HLEN', HELD) == 1 and redis.call('HGET', WAITING, head[1])
    local waiter_ends, ttl, channel, requester
    if packed then
        waiter_ends, ttl, channel, requester = string.match(packed,
            '^waiting\nexclusive\n1\n0\n%d+\n(%d+)\n(%d+)\n\n0\n([^\n]*)\n(.*)$')
    end
    if waiter_ends and tonumber(waiter_ends) > now then
        local waiter, claimed = head[1], text(now + HANDOVER_TTL_MS * 1000)
        -- Delete first. When Redis is out of memory, it allows a script's writes only after a first
        -- write that needs no memory.
        redis.call('HDEL', HELD, id)
        save_result('released', ARGV[5])
        emit('lock.released', id, token, ARGV[6])
        local new_token = emit('lock.handed', waiter, '',
            claim_json('exclusive', '1', claimed, requester))
        redis.call('ZREM', QUEUE, waiter)
        redis.call('HDEL', WAITING, waiter)
        if redis.call('EXISTS', QUEUE) == 0 then
            redis.call('SREM', CONTENDED, KIND .. ' ' .. NAME)
        end
        redis.call('HSET', HELD, waiter,
            pack('handed', 'exclusive', '1', new_token, NOW, claimed, ttl, '', '0', channel,
                requester))
        redis.call('PEXPIRE', HELD, text(HANDOVER_TTL_MS + ABANDONED_MS))
        redis.call('PUBLISH', channel,
            waiter .. ' ' .. granted_reply(new_token, NOW, claimed, '', '0'))
        return 'released'
    end
end

--#include wait_queue.lua

local current, count = holders()
local own, result = current[id], 'lost'
if own then
    redis.call('HDEL', HELD, id)
    current[id] = nil
    count = count - 1
    -- A retry of this call gets the same result.
    save_result('released', ARGV[5])
    emit('lock.released', id, own.token, ARGV[6])
    result = 'released'
elseif redis.call('ZSCORE', QUEUE, id) then
    leave_queue(id)
    -- Store the result, so that a delayed duplicate of the acquire call is not granted.
    save_result('left', ARGV[5])
    emit('lock.gave_up', id, '0', ARGV[6])
    result = 'left'
elseif (op_id_result or redis.call('GET', RESULT)) == 'released' then
    result = 'released'
else
    emit('lock.release_refused', id, '0', '{}')
    save_result('left', ARGV[5])
end
if redis.call('EXISTS', HELD, QUEUE) > 0 then serve_queue(current, count) end
set_key_expiry(current)
return result

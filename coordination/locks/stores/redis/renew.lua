-- Restart a lease. For a waiter that was handed the lock, this confirms the handover.
--
--     ARGV[4] id
--     ARGV[5] ttl         length of the lease, in ms
--     ARGV[6] result_ttl  how long the result is remembered, in ms
--     ARGV[7] grace       optional: the grace period, in ms
--     ARGV[8] presence    with it, the caller's presence on this server
--
-- Returns the string built by `granted_reply`, or {'lost'} if the lease expired or was removed.
--#include prelude.lua

local id = ARGV[4]
local packed = redis.call('HGET', HELD, id)
local state, mode, limit, token, since, ends, ttl, revoke, index, channel, requester
if packed then
    state, mode, limit, token, since, ends, ttl, revoke, index, channel, requester =
        string.match(packed, '^' .. string.rep('([^\n]*)\n', 10) .. '(.*)$')
end
if packed and tonumber(ends) > now then
    -- A no-op write that needs no memory. After it, Redis allows the script's other writes even
    -- when it is out of memory, so a full server does not make every lease expire.
    redis.call('HDEL', HELD, '')
    if revoke == '' or now < tonumber(revoke) then
        local until_us = now + tonumber(ARGV[5]) * 1000
        if revoke ~= '' then until_us = math.min(until_us, tonumber(revoke)) end
        -- Never shorten a lease, because the holder may not receive this reply.
        if until_us > tonumber(ends) then ends = text(until_us) end
        if state == 'handed' then
            redis.call('SET', RESULT, token, 'PX', ARGV[6])
            emit('lock.granted', id, token, claim_json(mode, limit, ends, requester))
        else
            emit('lock.renewed', id, token, '{"until":' .. ends .. '}')
        end
        state = 'held'
        -- Never shorten the key's expiry: other holders may have longer leases.
        if redis.call('PTTL', HELD) < (ends - now) / 1000 + ABANDONED_MS / 2 then
            redis.call('PEXPIRE', HELD, text((ends - now) / 1000 + ABANDONED_MS))
        end
    end
    channel = ARGV[7] and text(now + ARGV[7] * 1000) .. ' ' .. ARGV[8] or ''
    redis.call('HSET', HELD, id,
        pack(state, mode, limit, token, since, ends, ttl, revoke, index, channel, requester))
    return granted_reply(token, since, ends, revoke, index)
end

--#include wait_queue.lua

local current, count = holders()
serve_queue(current, count)
set_key_expiry(current)
return {'lost'}

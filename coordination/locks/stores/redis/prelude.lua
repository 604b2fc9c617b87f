-- The script of every lock operation includes this file first.
--
--     KEYS[1] held       hash    request id → holder record, see `pack`
--     KEYS[2] queue      zset    request ids, scored by time of arrival
--     KEYS[3] waiting    hash    request id → waiter record, see `pack`
--     KEYS[4] result     string  stored result of this request id, for retries
--     KEYS[5] events     stream  one entry per event; the id of a grant's entry is its token
--     KEYS[6] contended  set     "kind name" of each resource that has waiters
--     KEYS[7] alive      zset    channel of a process, scored by the end of its grace period;
--                                and the marks of `second_look` in gone_holders.lua
--     ARGV[1] kind
--     ARGV[2] name
--     ARGV[3] node       the caller's node, for the history
--
-- Times and tokens are microseconds on the server's clock. They stay below 2^53, so Lua numbers
-- hold them exactly. `tostring` and cjson would round them, so always convert them with `text`.
--#key_types 1 hash zset hash string - set

local HELD, QUEUE, WAITING, RESULT, EVENTS, CONTENDED, ALIVE =
    KEYS[1], KEYS[2], KEYS[3], KEYS[4], KEYS[5], KEYS[6], KEYS[7]
local KIND, NAME, NODE = ARGV[1], ARGV[2], ARGV[3]

local STREAM_LENGTH = '10000'    -- a string, to avoid converting it on every call
local HANDOVER_TTL_MS = 1500      -- how long a waiter has to confirm a handover
local ABANDONED_MS = 3600000
local NO_LEASE_MS = 60000  -- the retry delay to report when no lease blocks the request

local function text(number)
    return string.format('%.0f', number)
end

local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]
-- The time as a string. Concatenating is faster than calling `text`.
local NOW = clock[1] .. string.sub('000000', #clock[2] + 1) .. clock[2]
local stamp, digits = now, NOW

-- For a call with an op id, op_id.lua sets all of these.
local has_op_id, op_id_result
local function save_result(result, ttl_ms)
    redis.call('SET', RESULT, result, 'PX', ttl_ms)
end

-- Append an event and return its id: the current time, or the last id plus one if that is greater.
-- A stream rejects an id that is not greater than its last, so the stream itself keeps tokens
-- increasing. The event is one string field, because an entry with many fields takes twice as long.
-- An empty token means "use the id". `data` is JSON, so it contains no newline.
-- Only a grant fails if its event cannot be appended, because it would have no token.
local function emit(what, id, token, data)
    local packed = what .. '\n' .. KIND .. '\n' .. NAME .. '\n' .. NOW .. '\n' .. NODE .. '\n'
        .. id .. '\n' .. token .. '\n' .. data
    local at = digits or text(stamp)
    local added = redis.pcall('XADD', EVENTS, 'MAXLEN', '~', STREAM_LENGTH, at .. '-0', 'e', packed)
    if added.err then
        -- Assume that the id was too low. Any other error repeats.
        local stream_info = redis.pcall('XINFO', 'STREAM', EVENTS)
        for index = 1, #stream_info, 2 do
            if stream_info[index] == 'last-generated-id' then
                stamp = tonumber(string.match(stream_info[index + 1], '^%d+')) + 1
            end
        end
        at = text(stamp)
        added = redis.pcall('XADD', EVENTS, 'MAXLEN', '~', STREAM_LENGTH, at .. '-0', 'e', packed)
        if added.err and token == '' then error(added.err, 0) end
    end
    stamp, digits = stamp + 1, nil
    return at
end

-- Build the reply for a holder: 'token since until now revoked-at index'. Redis returns one string
-- faster than a list. `revoke` is '' unless an operator has asked for the lock back.
local function granted_reply(token, since, ends, revoke, index)
    return token .. ' ' .. since .. ' ' .. ends .. ' ' .. NOW .. ' ' .. revoke .. ' ' .. index
end

-- Build the event data for a holder or waiter: mode, limit, expiry and requester.
local function claim_json(mode, limit, ends, requester)
    return '{"mode":"' .. mode .. '","limit":' .. limit .. ',"until":' .. ends
        .. ',"who":' .. requester .. '}'
end

-- Encode a holder or waiter record. The fields contain no newlines, and their order is fixed.
-- For a holder with a grace period, `channel` is '<end of that period> <presence>'.
local function pack(state, mode, limit, token, since, ends, ttl, revoke, index, channel, requester)
    return state .. '\n' .. mode .. '\n' .. limit .. '\n' .. token .. '\n' .. since .. '\n'
        .. ends .. '\n' .. ttl .. '\n' .. revoke .. '\n' .. index .. '\n' .. channel
        .. '\n' .. requester
end
--#include $op_id

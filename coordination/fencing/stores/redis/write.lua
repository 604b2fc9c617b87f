-- Write a value, unless a newer token has written or the value is not the one that was read.
--
--     KEYS[1] value      hash    'value' as JSON, and 'token', the newest that wrote it
--     KEYS[2] result     string  the result of this call, for retries; see op_id_results.lua
--     KEYS[3] position   string  the number of events in this shard
--     KEYS[4] events     stream  one entry per event, with its position as the id
--     ARGV[1] name
--     ARGV[2] node       the caller's node, for the event
--     ARGV[3] op id
--     ARGV[4] operation  set | delete | claim (store only the token)
--     ARGV[5] value      JSON
--     ARGV[6] token      empty: compare nothing and keep the stored token
--     ARGV[7] ttl        how long to store the result, in milliseconds
--     ARGV[8] tombstone  how long to retain a deleted value's token, in milliseconds
--     ARGV[9] expected   SHA-1 of the value that was read, or of '' for none; empty: any value
--     ARGV[10] compare   '1': return an unexpected value, so that the caller can decrypt and compare it
--     Returns {'written' | 'stale' | 'changed', the stored token}, or {'differs', token, value}
--
-- Tokens stay below 2^53, where Lua numbers compare exactly. They are stored as they were received,
-- because `tostring` would round them. The event field 'standing' holds the stored token.
local VALUE, RESULT, POSITION, EVENTS = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local NAME, NODE, OP, OPERATION, TOKEN = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[6]
local EVENTS_KEPT = 1000  -- for inspection: no observer imports these events

--#include op_id_results.lua
local stored_result, save_text = open_result(RESULT)
if stored_result then return cjson.decode(stored_result) end

-- A failed event does not fail the write. It leaves a gap in the positions.
local function emit(kind, ...)
    local clock = redis.call('TIME')
    local position = tonumber(redis.pcall('INCR', POSITION))
    if not position then return end
    redis.pcall('XADD', EVENTS, 'MAXLEN', '~', EVENTS_KEPT, string.format('%.0f-0', position),
        'kind', kind, 'name', NAME, 'at', string.format('%.0f', clock[1] * 1000000 + clock[2]),
        'node', NODE, 'id', OP, 'token', TOKEN, ...)
end

local function save_result(status, current_token)
    save_text(cjson.encode({status, current_token}), ARGV[7])
    return {status, current_token}
end

local current_token = redis.call('HGET', VALUE, 'token') or '0'
if TOKEN ~= '' then
    if tonumber(TOKEN) < tonumber(current_token) then
        emit('fenced.refused', 'standing', current_token)
        return save_result('stale', current_token)
    end
    if ARGV[9] ~= '' and ARGV[9] ~= redis.sha1hex(redis.call('HGET', VALUE, 'value') or '') then
        if ARGV[10] == '1' then
            return {'differs', current_token, redis.call('HGET', VALUE, 'value') or ''}
        end
        emit('fenced.conflict', 'standing', current_token)
        return save_result('changed', current_token)
    end
    current_token = TOKEN
end
redis.call('HSET', VALUE, 'token', current_token)
if OPERATION == 'claim' then
    if redis.call('HEXISTS', VALUE, 'value') == 0 then redis.call('PEXPIRE', VALUE, ARGV[8]) end
    emit('fenced.claimed')
elseif OPERATION == 'delete' then
    -- The token remains as a tombstone, which rejects a writer that paused before the delete.
    redis.call('HDEL', VALUE, 'value')
    redis.call('PEXPIRE', VALUE, ARGV[8])
    emit('fenced.deleted')
else
    redis.call('HSET', VALUE, 'value', ARGV[5])
    redis.call('PERSIST', VALUE)
    emit('fenced.set', 'bytes', #ARGV[5])
end
return save_result('written', current_token)

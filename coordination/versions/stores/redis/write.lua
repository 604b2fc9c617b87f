-- Write the next version of a value, unless it has been written since it was read.
--
--     KEYS[1] value     hash    'value' as JSON, 'version', and 'writer', the call that wrote it
--     KEYS[2] result    string  the result of this call, for retries
--     KEYS[3] position  string  the number of events in this shard
--     KEYS[4] events    stream  one entry per event, with its position as the id
--     ARGV[1] name
--     ARGV[2] node      the caller's node, for the event
--     ARGV[3] call      the id of this call
--     ARGV[4] version   the version that was read, or 0 if there was none
--     ARGV[5] writer    that version's writer, because a Redis that lost its data reuses versions
--     ARGV[6] value     JSON
--     ARGV[7] ttl       how long to store the result, in milliseconds
--     Returns 1 if the value was written, 0 on a conflict
local VALUE, RESULT, POSITION, EVENTS = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local NAME, NODE, CALL, READ, WRITER = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local EVENTS_KEPT = 1000  -- for inspection: no observer imports these events

-- Without this, a retry would mistake its own first write for a conflict.
local stored_result = redis.call('GET', RESULT)
if stored_result then return tonumber(stored_result) end

-- A failed event does not fail the write. It leaves a gap in the positions.
local function emit(kind, version, ...)
    local clock = redis.call('TIME')
    local position = tonumber(redis.pcall('INCR', POSITION))
    if not position then return end
    redis.pcall('XADD', EVENTS, 'MAXLEN', '~', EVENTS_KEPT, string.format('%.0f-0', position),
        'kind', kind, 'name', NAME, 'at', string.format('%.0f', clock[1] * 1000000 + clock[2]),
        'node', NODE, 'id', CALL, 'version', version, ...)
end

local current = redis.call('HMGET', VALUE, 'version', 'writer')
local version, writer = current[1] or '0', current[2] or ''
local written = version == READ and writer == WRITER
if written then
    version = string.format('%.0f', tonumber(version) + 1)
    redis.call('HSET', VALUE, 'value', ARGV[6], 'version', version, 'writer', CALL)
    emit('optimistic.set', version, 'bytes', #ARGV[6])
else
    emit('optimistic.conflicted', version, 'read', READ)
end
redis.call('SET', RESULT, written and '1' or '0', 'PX', ARGV[7])
return written and 1 or 0

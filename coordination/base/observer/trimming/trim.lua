-- Record which entries of an event stream one reader still needs, and trim those that none needs.
--
--     KEYS[1] stream
--     KEYS[2] readers   hash: reader → "needed-id reported-at-ms", and 'trimmed' → the oldest id left
--     ARGV[1] reader    '' if no observer imports this stream
--     ARGV[2] needed    the id of the last entry that the reader has committed to its database
--     ARGV[3] tail      the number of newest entries that stay in any case
--     ARGV[4] ticks     the units of an id in one millisecond
--     ARGV[5] retry     how long a retry may look for an entry, in milliseconds
--     ARGV[6] grace     how long entries stay for readers that are not listed, in milliseconds
--     ARGV[7] silence   how long a reader stays listed without a report, in milliseconds
--     Returns 1 if entries stay only because they are too young, or else 0
local STREAM, READERS, READER, NEEDED = KEYS[1], KEYS[2], ARGV[1], ARGV[2]
local TAIL, TICKS = tonumber(ARGV[3]), tonumber(ARGV[4])
local RETRY_MS, GRACE_MS, SILENCE_MS = tonumber(ARGV[5]), tonumber(ARGV[6]), tonumber(ARGV[7])
local RENEW_MS = 60000

local clock = redis.call('TIME')
local now_ms = clock[1] * 1000 + math.floor(clock[2] / 1000)

local function parse(id)
    local time, number = string.match(id, '^(%d+)-(%d+)$')
    return tonumber(time), tonumber(number)
end

local function is_before(id, other)
    local time, number = parse(id)
    local other_time, other_number = parse(other)
    return time < other_time or time == other_time and number < other_number
end

-- Save this reader's report, and return the oldest id that a listed reader needs.
local function oldest_needed()
    local oldest, is_saved = NEEDED, false
    local reports = redis.call('HGETALL', READERS)
    for index = 1, #reports, 2 do
        local needed, at_ms = string.match(reports[index + 1], '^(%d+%-%d+) (%d+)$')
        if needed then
            local silent_ms = now_ms - at_ms
            if reports[index] == READER then
                is_saved = needed == NEEDED and math.abs(silent_ms) < RENEW_MS
            elseif silent_ms > SILENCE_MS then
                redis.call('HDEL', READERS, reports[index])
            elseif is_before(needed, oldest) then
                oldest = needed
            end
        end
    end
    if not is_saved then
        redis.call('HDEL', READERS, READER)  -- a first write that needs no memory passes maxmemory
        redis.call('HSET', READERS, READER, NEEDED .. string.format(' %.0f', now_ms))
    end
    return oldest
end

local keep = READER ~= '' and oldest_needed()
local excess = redis.call('XLEN', STREAM) - TAIL
if excess <= 0 then return 0 end
if not keep then
    redis.call('XTRIM', STREAM, 'MAXLEN', '~', TAIL, 'LIMIT', excess)
    return 0
end

-- A reader that misses its last entry must see the stream as it is, to tell what was lost.
if not redis.call('XRANGE', STREAM, keep, keep)[1] then return 0 end

-- Ids that are ahead of the clock, such as raised tokens, would never pass the grace period.
local is_ahead = parse(keep) > (now_ms + 1000) * TICKS
local age_ms = is_ahead and RETRY_MS or math.max(RETRY_MS, GRACE_MS)
local has_young = 0
if age_ms > 0 then
    -- The newest entry of that age stays too, because a reader that is so late resumes from it.
    local before = string.format('%.0f', (now_ms - age_ms) * TICKS)
    local aged = redis.call('XREVRANGE', STREAM, before, '-', 'COUNT', 1)[1]
    if not aged then return 1 end
    if is_before(aged[1], keep) then keep, has_young = aged[1], 1 end
end

-- Only whole nodes of the stream free memory, and only those are removed with '~'.
if redis.call('XTRIM', STREAM, 'MINID', '~', keep, 'LIMIT', excess) > 0 then
    redis.call('HSET', READERS, 'trimmed', redis.call('XRANGE', STREAM, '-', '+', 'COUNT', 1)[1][1])
end
return has_young

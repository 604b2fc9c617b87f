-- Shared by the scripts that list and remove the tombstones of deleted counters.
--
--     TOMBSTONES  sorted set  counter name → the time of its last deletion, in microseconds
local SHARD_PREFIX = string.match(TOMBSTONES, '^.-}:')
local VALUE_PREFIX = SHARD_PREFIX .. 'value:'

-- Returns nil if the counter was created again. Unlike GET, MGET accepts a key of the wrong type.
local function tombstone_version(name)
    return string.match(redis.call('MGET', VALUE_PREFIX .. name)[1] or '', ' %+(%d+)$')
end

-- Returns {name, version, time} for the oldest tombstones after `after_us`.
local function expired_tombstones(age_ms, after_us, limit)
    local time = redis.call('TIME')
    local until_us = string.format('%.0f', time[1] * 1000000 + time[2] - age_ms * 1000)
    local entries = redis.call(
        'ZRANGEBYSCORE', TOMBSTONES, '(' .. after_us, until_us, 'WITHSCORES', 'LIMIT', 0, limit)
    local expired = {}
    for index = 1, #entries, 2 do
        local name = entries[index]
        expired[#expired + 1] = {name, tombstone_version(name) or '0', entries[index + 1]}
    end
    return expired
end

-- Returns 1 if the counter was still deleted at `listed_version`, and is now removed.
local function remove_tombstone(name, listed_version)
    local stored_version = tombstone_version(name)
    if stored_version and stored_version ~= listed_version then return 0 end
    redis.call('ZREM', TOMBSTONES, name)
    if not stored_version then return 0 end
    redis.call('DEL', VALUE_PREFIX .. name, SHARD_PREFIX .. 'bounds:' .. name)
    return 1
end

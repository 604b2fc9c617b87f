-- Run a script on a value that django-redis may have left under its own key.
--
-- KEYS and ARGV as the wrapped script declares them (see set.lua), followed by
-- KEYS  legacy  string  the key as django-redis names it; the value is the payload alone
--       marker  string  exists if this cache took over from django-redis
-- ARGV  mode    'read' copies the legacy entry, 'write' moves it, 'remove' deletes it,
--               'touch' sets its expiry in place, or moves it if it was copied before,
--               'ttl' changes nothing and returns the PTTL of whichever entry is valid
--       from_django_redis  '1' if the cache's settings were written for django-redis
--   → the reply of the wrapped script
local LEGACY, MARKER = unpack(KEYS, #KEYS - 1)
local MODE, FROM_DJANGO_REDIS = unpack(ARGV, #ARGV - 1)
local KEYS, ARGV = {unpack(KEYS, 1, #KEYS - 2)}, {unpack(ARGV, 1, #ARGV - 2)}

local function change()
--#include $change
end

local function exists_in_any_shard(key)
    if redis.call('EXISTS', key) == 1 then return true end
    local stem, keys = string.match(key, '^(.*:)%d+$'), {}
    for shard = 0, 15 do keys[shard + 1] = stem .. shard end
    return redis.call('EXISTS', unpack(keys)) > 0
end

-- A release without this script left legacy entries in place when it deleted or wrote values.
-- They are outdated in a cache that it has written to, so only an unused cache takes them over.
local unused = not exists_in_any_shard(KEYS[2])
local kind = redis.call('TYPE', LEGACY).ok
local is_inherited = kind ~= 'none'
    and (unused or FROM_DJANGO_REDIS == '1' or redis.call('EXISTS', MARKER) == 1)
-- After clear(), no legacy entry is valid. It marks every shard, but Redis may evict the marks.
local is_valid = is_inherited and not exists_in_any_shard(KEYS[3])
-- The token of cache.lock() is not a value: a copy would outlive the lock, and clear() keeps it.
local is_lock = kind == 'string' and redis.call('STRLEN', LEGACY) == 32
    and string.match(redis.call('GET', LEGACY), '^%x+$') ~= nil

if MODE == 'ttl' then
    local found = change()
    return found and found[2] or (is_valid or is_lock) and redis.call('PTTL', LEGACY) or -2
end

-- Update in place: it may be a lock with a custom token, which a move would release.
if MODE == 'touch' and (is_valid or is_lock) and redis.call('EXISTS', KEYS[1]) == 0 then
    if ARGV[2] == '' then redis.call('PERSIST', LEGACY) else redis.call('PEXPIRE', LEGACY, ARGV[2]) end
    return '0 0 0'  -- no process has a copy, so there is no new version
end

local payload = is_valid and kind == 'string' and not is_lock and MODE ~= 'remove'
    and redis.call('GET', LEGACY)
local ttl = payload and redis.call('PTTL', LEGACY)
if payload and ttl ~= 0 and redis.call('EXISTS', KEYS[1]) == 0 then
--#include allow_when_oom.lua
--#include next_version.lua
    redis.call('SET', KEYS[1], head .. '\n' .. payload)
    if ttl > 0 then redis.call('PEXPIRE', KEYS[1], ttl) end
    local shard = string.match(KEYS[2], '%d+$')
    redis.call('PUBLISH', ARGV[3], 'i ' .. shard .. ' ' .. #ARGV[6] .. ' - ' .. head .. '\n' .. ARGV[6])
end

local reply = change()
-- An entry that clear() has only hidden is deleted too, or it could come back after this change.
if MODE == 'remove' then
    if is_inherited or is_lock then redis.call('DEL', LEGACY) end
    if is_valid or is_lock then reply = '1' .. string.sub(reply, 2) end
elseif reply and MODE ~= 'read' and is_inherited and kind == 'string' and not is_lock then
    redis.call('DEL', LEGACY)
end
if (unused or is_valid) and redis.call('EXISTS', KEYS[2]) == 1 then redis.pcall('SET', MARKER, '') end
return reply

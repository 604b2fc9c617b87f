-- Run a script on a value that django-redis may have left under its own key.
--
-- KEYS and ARGV as the script declares them (see set.lua), and behind those
-- KEYS  former  string  the key as django-redis names it; the value is the payload alone
--       marker  string  exists if this cache took over from django-redis
-- ARGV  manner  'read' copies the former entry, 'write' moves it, 'remove' deletes it,
--               'touch' sets its expiry in place, or moves it if it was copied before,
--               'life' changes nothing and returns the PTTL of whichever entry counts
--       certain '1' if the settings are those of django-redis
--   → the reply of the script
local FORMER, MARKER = unpack(KEYS, #KEYS - 1)
local MANNER, CERTAIN = unpack(ARGV, #ARGV - 1)
local KEYS, ARGV = {unpack(KEYS, 1, #KEYS - 2)}, {unpack(ARGV, 1, #ARGV - 2)}

local function change()
--#change
end

-- A release without this script left the former entries alone when it deleted or wrote values.
-- In a cache that it has written to they are outdated, so only an unused cache takes them over.
local function is_unused()
    if redis.call('EXISTS', KEYS[2]) == 1 then return false end
    local numbers = string.match(KEYS[2], '^(.*:)%d+$')
    for shard = 0, 15 do
        if redis.call('EXISTS', numbers .. shard) == 1 then return false end
    end
    return true
end

local unused = is_unused()
local kind = redis.call('TYPE', FORMER).ok
-- After clear() no former entry counts any more.
local counts = kind ~= 'none' and redis.call('EXISTS', KEYS[3]) == 0
    and (unused or CERTAIN == '1' or redis.call('EXISTS', MARKER) == 1)
-- The token of cache.lock() is no value: a copy would outlive the lock, and clear() leaves it.
local is_lock = kind == 'string' and redis.call('STRLEN', FORMER) == 32
    and string.match(redis.call('GET', FORMER), '^%x+$') ~= nil

if MANNER == 'life' then
    local found = change()
    return found and found[2] or (counts or is_lock) and redis.call('PTTL', FORMER) or -2
end

-- In place, because it may be a lock with a token of the caller's, which a move would release.
if MANNER == 'touch' and (counts or is_lock) and redis.call('EXISTS', KEYS[1]) == 0 then
    if ARGV[2] == '' then redis.call('PERSIST', FORMER) else redis.call('PEXPIRE', FORMER, ARGV[2]) end
    return '0 0 0'  -- no process has a copy, so there is no new version
end

local payload = counts and kind == 'string' and not is_lock and MANNER ~= 'remove'
    and redis.call('GET', FORMER)
local life = payload and redis.call('PTTL', FORMER)
if payload and life ~= 0 and redis.call('EXISTS', KEYS[1]) == 0 then
--#sparing
--#number
    redis.call('SET', KEYS[1], head .. '\n' .. payload)
    if life > 0 then redis.call('PEXPIRE', KEYS[1], life) end
    local shard = string.match(KEYS[2], '%d+$')
    redis.call('PUBLISH', ARGV[3], 'i ' .. shard .. ' ' .. #ARGV[6] .. ' - ' .. head .. '\n' .. ARGV[6])
end

local reply = change()
if payload and reply and MANNER ~= 'read' then redis.call('DEL', FORMER) end
if (counts or is_lock) and MANNER == 'remove' then
    redis.call('DEL', FORMER)
    reply = '1' .. string.sub(reply, 2)
end
if (unused or counts) and redis.call('EXISTS', KEYS[2]) == 1 then redis.pcall('SET', MARKER, '') end
return reply

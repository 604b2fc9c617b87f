-- Let one caller compute a value that is missing or about to expire.
--
-- KEYS[1] to KEYS[3] as in set.lua
-- KEYS[4] lease     string  "token number until": the holder, the shard's sequence number when the
--                   lease was granted, and when other callers stop waiting, in milliseconds.
--                   Writing or deleting the value ends the lease. The token ends in '@' and the
--                   field 'all' of change_times.lua, except if an earlier release made it
-- KEYS[5] marks     sorted set  committing delete_on_commit transactions, each with its expiry
-- ARGV[1] token
-- ARGV[2] lease     milliseconds for which other callers wait
-- ARGV[3] lifetime  milliseconds for which a slower result is still accepted
-- ARGV[4] previous  the version number to replace, or '' if there was no value
--   → {'exists'}           the key has a value, and it is not the previous one
--     {'held', ms}         another caller is computing it
--     {'bypass'}           compute it, but do not store it
--     {'acquired', token}
--#include current_value.lua
if stored and stored_number ~= tonumber(ARGV[4]) then return {'exists'} end
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
if redis.call('ZCOUNT', KEYS[5], now, '+inf') > 0 then return {'bypass'} end
--#include change_times.lua
local generation = redis.call('HGET', CHANGES, 'all')
local cleared = redis.call('GET', KEYS[3])
local token = ARGV[1] .. '@' .. (generation or micros(clock))
local number = redis.call('GET', KEYS[2]) or cleared or '0'
local lease = redis.call('GET', KEYS[4])
if lease then
    local holder, from, wait_until = string.match(lease, '^(%S+) (%S+) (%S+)$')
    local granted_in = string.match(holder, '@(%d+)$')
    if (not cleared or tonumber(from) >= tonumber(cleared))
        and (not granted_in or granted_in == generation) then
        if tonumber(wait_until) > now then return {'held', wait_until - now} end
        -- Share the expired lease: the first of the two callers to finish writes the value.
        token, number = holder, from
    end
end
lease = token .. ' ' .. number .. ' ' .. string.format('%.0f', now + ARGV[2])
local failure = redis.pcall('SET', KEYS[4], lease, 'PX', ARGV[3]).err
-- Without memory for the lease, there is none for the value either.
if failure and string.find(failure, 'OOM', 1, true) then return {'bypass'} end
if failure then return redis.error_reply(failure) end
if not generation then redis.call('HSET', CHANGES, 'all', micros(clock)) end
return {'acquired', token}

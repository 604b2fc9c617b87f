-- Join, renew or leave; remove members whose lease has expired; return the members.
--
-- KEYS[1] members    hash    name → "until id weight data"; until is microseconds on the Redis clock
-- KEYS[2] epoch      string  raised with every change to the current time, or by at least 1
-- KEYS[3] presences  hash    name → "id extra channel": a member with that subscription stays for
--                            `extra` microseconds after its lease
-- ARGV[1] operation  'renew' | 'leave' | 'read'
-- ARGV[2] lease      microseconds
-- ARGV[3] known      the epoch that the caller has; 0 is a ring that never had a member
-- ARGV[4] name       of the member, for 'renew' and 'leave'
-- ARGV[5] id         of its join
-- ARGV[6] details    "weight data", for 'renew'
-- ARGV[7] presence   "extra channel" or '', for 'renew'
--   → {1 if the caller is a member, else 0; epoch; name and "id weight data" of each member},
--     or only the first element if the epoch is `known`
--#key_types 2 string
--#include presence.lua
local OPERATION, LEASE, KNOWN, NAME, ID, DETAILS, PRESENCE = unpack(ARGV)
LEASE = tonumber(LEASE)
local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]

-- A stall of the member or of this server leaves its connection open. A process that claims the
-- name does not wait for that to close, because the member's machine may have been replaced.
local function is_only_silent(name, id, until_)
    if name == NAME and id ~= ID then return false end
    local presence = redis.call('HGET', KEYS[3], name) or ''
    local owner, extra, channel = string.match(presence, '^(%S+) (%d+) (.+)$')
    return owner == id and until_ + extra > now and is_subscribed(channel)
end

local members, changed = {}, false
local all = redis.call('HGETALL', KEYS[1])
for index = 1, #all, 2 do
    local name, until_, rest = all[index], string.match(all[index + 1], '^(%d+) (.*)$')
    until_ = tonumber(until_)
    if until_ <= now and not is_only_silent(name, string.match(rest, '^%S+'), until_) then
        redis.call('HDEL', KEYS[1], name)
        redis.call('HDEL', KEYS[3], name)
        changed = true
    else
        members[name] = rest
        if until_ > now + LEASE then  -- the clock was set back
            redis.call('HSET', KEYS[1], name, string.format('%.0f ', now + LEASE) .. rest)
        end
    end
end

local is_member = 0
local mine = NAME and members[NAME]
if OPERATION ~= 'read' and (not mine or string.match(mine, '^%S+') == ID) then
    if OPERATION == 'renew' then
        local rest = ID .. ' ' .. DETAILS
        redis.call('HSET', KEYS[1], NAME, string.format('%.0f ', now + LEASE) .. rest)
        if redis.call('HGET', KEYS[3], NAME) ~= ID .. ' ' .. PRESENCE then
            redis.call('HSET', KEYS[3], NAME, ID .. ' ' .. PRESENCE)
        end
        changed = changed or mine ~= rest
        members[NAME], is_member = rest, 1
    elseif mine then
        redis.call('HDEL', KEYS[1], NAME)
        redis.call('HDEL', KEYS[3], NAME)
        members[NAME], changed = nil, true
    end
end

local epoch = redis.call('GET', KEYS[2]) or '0'
if changed then
    epoch = string.format('%.0f', math.max(now, tonumber(epoch) + 1))
    redis.call('SET', KEYS[2], epoch)
end
if epoch == KNOWN then return {is_member} end
local reply = {is_member, epoch}
for name, rest in pairs(members) do
    table.insert(reply, name)
    table.insert(reply, rest)
end
return reply

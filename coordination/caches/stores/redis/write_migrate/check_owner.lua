-- Run a script as the key's owner. If the key is unowned, run it and assign an owner. If another
-- node owns the key, ask that node to release it and change nothing.
--
-- KEYS and ARGV as the wrapped script declares them, followed by
-- KEYS  owner       string  "node epoch since transfers wanted". If node is '-', the key is unowned
--                   and stays so until `since`. Times are milliseconds on the Redis clock.
-- ARGV  node        the caller
--       epoch       the caller's number for this period of ownership
--       next_owner  the node to own the key, or '-'; '' if the caller believes that it owns the key
--       mode        'request': ask the owner to release the key; 'passive': only read, and leave the
--                   owner alone; 'force': next_owner must be live, and gets even a contended key
--       ttl         milliseconds for which an idle key keeps its owner
--       nodes       the prefix of each node's lease key and channel
--       key         as nodes know it
--   → {state, reply of the wrapped script}. If the script ran, the state is 'owned' (by the caller)
--     or 'free' (not by the caller). Otherwise it is 'lost' (the caller is no longer the owner),
--     'busy' (another node is) or 'gone' (next_owner is not live).
local OWNER = KEYS[#KEYS]
local NODE, EPOCH, NEXT_OWNER, MODE, TTL, NODES, KEY = unpack(ARGV, #ARGV - 6)
local KEYS, ARGV = {unpack(KEYS, 1, #KEYS - 1)}, {unpack(ARGV, 1, #ARGV - 7)}

local function change()
--#include $change
end

-- All keys of a cache share a hash slot, including the node leases.
local function is_live(name)
    return redis.call('EXISTS', NODES .. name) == 1
end

local node, epoch, since, transfers, wanted = '-', '0', '0', '0', '0'
local record = redis.call('GET', OWNER)
if record then
    node, epoch, since, transfers, wanted = string.match(record, '^(%S+) (%d+) (%d+) (%d+) (%d)$')
end
local is_own = node == NODE

if is_own and epoch == EPOCH then
    local reply = change()   -- first, so that Redis still rejects it when out of memory
    redis.call('PEXPIRE', OWNER, TTL)
    return {'owned', reply}
end
if NEXT_OWNER == '' or is_own and tonumber(epoch) > tonumber(EPOCH) then return {'lost', false} end
-- The caller is releasing the key, and must not take it back before the requester gets it.
if is_own and wanted == '1' then return {'free', change()} end

if MODE == 'force' then
    if not is_live(NEXT_OWNER) then return {'gone', false} end
    if node == NEXT_OWNER then return {'free', change()} end
end
if node ~= '-' and not is_own and is_live(node) then
    if MODE == 'passive' then return {'free', change()} end
    redis.call('SET', OWNER, string.sub(record, 1, -2) .. '1', 'KEEPTTL')
    redis.call('PUBLISH', NODES .. node, 'r ' .. epoch .. ' ' .. KEY)
    return {'busy', node}
end

local reply, clock = change(), redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
local is_cooling_down = node == '-' and now < tonumber(since) and MODE ~= 'force'
if not reply or reply == 0 or NEXT_OWNER == '-' or is_cooling_down then return {'free', reply} end
if NEXT_OWNER ~= NODE then
    if not is_live(NEXT_OWNER) then return {'free', reply} end
    redis.call('PUBLISH', NODES .. NEXT_OWNER, 'g ' .. KEY)
end
redis.call('SET', OWNER, NEXT_OWNER .. ' ' .. (NEXT_OWNER == NODE and EPOCH or '0') .. ' '
    .. string.format('%.0f', now) .. ' ' .. transfers .. ' 0', 'PX', TTL)
return {NEXT_OWNER == NODE and 'owned' or 'free', reply}

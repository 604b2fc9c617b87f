-- Delete a counter, by replacing its value with the tombstone "initial +version".
-- Any write drops the plus sign.
--
--     KEYS[1] to KEYS[5] and ARGV[1] to ARGV[10] as in set.lua
--     KEYS[6] holds       hash        as in hold_totals.lua
--     KEYS[7] tombstones  sorted set  as in tombstones.lua
--     ARGV[11] age        in milliseconds, from which this call removes other tombstones
--     Returns "status value version signature"; status is done, mismatch, held or unknown
--#key_types 7 zset
local KIND, EXPECTED, SIGNATURE, NOTE = ARGV[5], ARGV[7], ARGV[8], ARGV[10]
--#include stored_result.lua

local after = ARGV[6]
local before, version = after, '0'
if current then before, version = string.match(current, '^(%S+) (%S+)$') end
local exists = current and string.sub(version, 1, 1) ~= '+'

local rejection
if redis.call('EXISTS', KEYS[6]) == 1 then
    rejection = 'held '
    -- The caller may use its op id again when the transaction has ended.
    if string.sub(ARGV[4], 1, 1) ~= '-' then save_result = nil end
elseif not exists or (EXPECTED ~= '' and EXPECTED ~= before) then
    rejection = 'mismatch '
end
if rejection then
    -- A refused write may have saved bounds for a counter that does not exist.
    if saved and not exists and rejection == 'mismatch ' then redis.call('DEL', KEYS[5]) end
    local result = rejection .. before .. ' ' .. version .. ' ' .. SIGNATURE
    if save_result then save_result(result, TTL) end
    return result
end

-- Each deletion removes more tombstones than it adds, so they stay bounded without an observer.
local TOMBSTONES = KEYS[7]
--#include tombstones.lua
local unobserved = expired_tombstones(ARGV[11], '0', 2)

version = string.format('%.0f', version + 1)
--#include emit_event.lua
for _, tombstone in ipairs(unobserved) do remove_tombstone(tombstone[1], tombstone[2]) end
redis.call('SET', KEYS[1], after .. ' +' .. version)
if saved then redis.call('DEL', KEYS[5]) end
redis.call('ZADD', TOMBSTONES, now, ARGV[1])
local result = 'done ' .. after .. ' ' .. version .. ' ' .. SIGNATURE
if save_result then save_result(result, TTL) end
return result

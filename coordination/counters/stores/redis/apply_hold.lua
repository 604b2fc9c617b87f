-- Apply the hold of a committed transaction. Its capacity is reserved, so no bound is checked.
--
--     ARGV[4] rules     as in bounds.lua
--     ARGV[5] note      as in add.lua
--     Returns 'applied', 'cancelled' or 'gone'
--#include hold_totals.lua
local amount = redis.call('HGET', KEYS[6], ARGV[3])
if not amount then return redis.call('GET', KEYS[2]) or 'gone' end

local KIND, RULES, NOTE = 'counter.added', ARGV[4], ARGV[5]
local saved = redis.call('GET', KEYS[5])
--#include bounds.lua
local before, version = initial, '0'
local current = redis.call('GET', KEYS[1])
if current then
    local _
    _, _, before, version = string.find(current, '^(%S+) (%S+)$')
end
local value = string.sub(version, 1, 1) == '+' and initial or before  -- see delete.lua
local after = string.format('%.0f', value + amount)
version = string.format('%.0f', version + 1)
if if_applied then NOTE = NOTE .. '"bounds":[' .. if_applied .. '],' end
--#include emit_event.lua
redis.call('SET', KEYS[1], after .. ' ' .. version)
--#include save_bounds.lua
redis.call('HDEL', KEYS[6], ARGV[3])
update_totals(tonumber(amount), -1)
-- No expiry until the caller reports that it has recorded the outcome itself.
redis.call('SET', KEYS[2], 'applied')
return 'applied'

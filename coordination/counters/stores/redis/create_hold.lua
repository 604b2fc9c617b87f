-- Reserve capacity for a transaction's addition, unless it could cross a bound.
--
--     ARGV[4] amount   ARGV[5] rules, as in bounds.lua
--     ARGV[6] deadline  the transaction's deadline in microseconds by this server's clock. A
--                       duplicate of this call that arrives after it reserves nothing.
--     Returns 'held', 'late', 'applied', 'cancelled' or 'exceeded value saved-bounds'
--#include hold_totals.lua
local outcome = redis.call('GET', KEYS[2])
if outcome then return outcome end
if redis.call('HEXISTS', KEYS[6], ARGV[3]) == 1 then return 'held' end
local clock = redis.call('TIME')
if clock[1] * 1000000 + clock[2] > tonumber(ARGV[6]) then return 'late' end

local RULES, saved = ARGV[5], redis.call('GET', KEYS[5])
--#include bounds.lua
local value, amount = initial, tonumber(ARGV[4])
local current = redis.call('GET', KEYS[1])
if current and not string.find(current, '+', 1, true) then  -- see delete.lua
    value = string.match(current, '^%S+')
end
local negative, positive = sums()
if amount < 0 and value + amount + negative < lowest
    or amount > 0 and value + amount + positive > highest then
    return 'exceeded ' .. value .. ' ' .. (saved or '')
end
if if_refused ~= saved then redis.call('SET', KEYS[5], if_refused) end
redis.call('HSET', KEYS[6], ARGV[3], ARGV[4])
update_totals(amount, 1)
return 'held'

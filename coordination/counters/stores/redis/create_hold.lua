-- Reserve capacity for a transaction's addition, unless it could cross a bound.
--
--     ARGV[4] amount   ARGV[5] rules "initial lowest highest"
--     ARGV[6] deadline  the transaction's deadline in microseconds by this server's clock. A
--                       duplicate of this call that arrives after it reserves nothing.
--     Returns 'held', 'late', 'applied', 'cancelled' or 'exceeded value version'
--#include hold_totals.lua
local outcome = redis.call('GET', KEYS[2])
if outcome then return outcome end
if redis.call('HEXISTS', KEYS[5], ARGV[3]) == 1 then return 'held' end
local clock = redis.call('TIME')
if clock[1] * 1000000 + clock[2] > tonumber(ARGV[6]) then return 'late' end

local _, _, value, low, high = string.find(ARGV[5], '^(%S+) (%S+) (%S+)$')
local version, amount = '0', tonumber(ARGV[4])
local current = redis.call('GET', KEYS[1])
if current and not string.find(current, '+', 1, true) then  -- see delete.lua
    _, _, value, version = string.find(current, '^(%S+) (%S+)$')
end
local least, most = value + amount, value + amount
local negative, positive = sums()
if amount < 0 then least = least + negative else most = most + positive end
if least < tonumber(low) or most > tonumber(high) then
    return 'exceeded ' .. value .. ' ' .. version
end
redis.call('HSET', KEYS[5], ARGV[3], ARGV[4])
update_totals(amount, 1)
return 'held'

-- Shared by the hold scripts. A hold is an amount that a prepared transaction may add.
--
--     KEYS[1] value    string  "value version"
--     KEYS[2] outcome  string  'applied' or 'cancelled', once this branch's hold is finished
--     KEYS[3] events   stream  as in add.lua
--     KEYS[4] held     string  "negative positive": the sums of the holds by sign; absent if none
--     KEYS[5] bounds   string  as in bounds.lua
--     KEYS[6] holds    hash    branch → amount
--     ARGV[1] name   ARGV[2] node   ARGV[3] branch
--
-- Every change leaves capacity for both sums, so no bound is crossed whichever transactions commit,
-- in whatever order (the escrow method, O'Neil 1986).
--#key_types 4 string
local function sums()
    local _, _, negative, positive = string.find(redis.call('GET', KEYS[4]) or '0 0', '^(%S+) (%S+)$')
    return tonumber(negative), tonumber(positive)
end

-- Add `amount` to the sum for its sign (`times` = 1), or remove it again (`times` = -1).
local function update_totals(amount, times)
    local negative, positive = sums()
    if amount < 0 then negative = negative + times * amount else positive = positive + times * amount end
    if negative == 0 and positive == 0 then
        redis.call('DEL', KEYS[4])
    else
        redis.call('SET', KEYS[4], string.format('%.0f %.0f', negative, positive))
    end
end

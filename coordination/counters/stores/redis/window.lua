-- Count an amount in a time window, unless that would exceed the limit.
--
--     KEYS[1] window  hash    slot → the amount counted in it
--     KEYS[2] result  string  the result of this call, for retries
--     ARGV[1] ttl     how long to store the result, in milliseconds
--     ARGV[2] amount  0 only reads
--     ARGV[3] limit
--     ARGV[4] width   the length of a slot, in microseconds
--     ARGV[5] back    how many slots before the current one belong to the window
--     ARGV[6] op id   1 if the caller supplied the call's id, else 0
--     Returns "allowed total wait signature": 1 or 0, the window's total, and the microseconds
--     until the amount would be allowed
local AMOUNT = tonumber(ARGV[2])
local signature = ARGV[2] .. '/' .. ARGV[3]
local stored_result, save_result
if AMOUNT > 0 and ARGV[6] == '1' then
--#include op_id_results.lua
    stored_result, save_result = open_result(KEYS[2])
elseif AMOUNT > 0 then
    stored_result = redis.call('GET', KEYS[2])
    save_result = function(result, ttl_ms) redis.call('SET', KEYS[2], result, 'PX', ttl_ms) end
end
if stored_result then return stored_result end
local WIDTH, BACK, LIMIT = tonumber(ARGV[4]), tonumber(ARGV[5]), tonumber(ARGV[3])
local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]
local slot = math.floor(now / WIDTH)

local counted, slots = 0, {}
local all = redis.call('HGETALL', KEYS[1])
for index = 1, #all, 2 do
    local number, count = tonumber(all[index]), tonumber(all[index + 1])
    if number < slot - BACK then
        redis.call('HDEL', KEYS[1], all[index])
    else
        -- If the clock was set back, a future slot counts until it leaves the window.
        counted = counted + count
        table.insert(slots, {number, count})
    end
end

local passed, wait = '1', 0
if counted + AMOUNT > LIMIT then
    passed = '0'
    table.sort(slots, function(a, b) return a[1] < b[1] end)
    local left = counted
    for _, each in ipairs(slots) do
        left = left - each[2]
        wait = (each[1] + BACK + 1) * WIDTH - now
        if left + AMOUNT <= LIMIT then break end
    end
elseif AMOUNT > 0 then
    counted = counted + AMOUNT
    redis.call('HINCRBY', KEYS[1], string.format('%.0f', slot), ARGV[2])
    redis.call('PEXPIRE', KEYS[1], string.format('%.0f', (BACK + 2) * WIDTH / 1000 + 1))
end
local result = passed .. ' ' .. string.format('%.0f', counted) .. ' '
    .. string.format('%.0f', wait) .. ' ' .. signature
if save_result then save_result(result, ARGV[1]) end
return result

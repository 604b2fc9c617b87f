-- Add to an integer, keep its expiry, and publish the change.
--
-- KEYS, ARGV[3], ARGV[4] and ARGV[6] as in set.lua
-- ARGV[1] the integer to add
--   → the version, a newline and the sum; false if there is no value; 0 if the value is not an
--     integer, or is beyond the 2^53 - 1 that Lua adds exactly
--#include current_value.lua
if not stored then return false end
-- Match from the first newline: a binary payload can also end in a newline and digits.
local digits = string.match(stored, '^[^\n]*\n(-?%d+)$')
if not digits then return 0 end
local sum = digits + ARGV[1]
for _, each in ipairs({digits, ARGV[1], sum}) do
    if math.abs(tonumber(each)) > 9007199254740991 then return 0 end
end
--#include allow_when_oom.lua
--#include next_version.lua
--#include $journal string.format('%.0f', sum), redis.call('PTTL', KEYS[1])
local value = head .. '\n' .. string.format('%.0f', sum)
redis.call('SET', KEYS[1], value, 'KEEPTTL')
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return value

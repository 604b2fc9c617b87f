-- Run add.lua for each of several amounts, in order.
--
--     KEYS            as in add.lua, but KEYS[2] lacks the op id at its end
--     ARGV[1] name   ARGV[2] node   ARGV[3] rules   ARGV[4] note
--     ARGV[5…]        the op id, the ttl and the amount of each addition
--     Returns the reply of each.
local last_id = 0
local function add(KEYS, ARGV)
--#include add.lua
end

local keys = {KEYS[1], '', KEYS[3], KEYS[4], KEYS[5]}
local arguments = {ARGV[1], ARGV[2], '', '', '', ARGV[3], ARGV[4]}
local replies = {}
for index = 5, #ARGV, 3 do
    keys[2] = KEYS[2] .. ARGV[index]
    arguments[3], arguments[4], arguments[5] = ARGV[index], ARGV[index + 1], ARGV[index + 2]
    replies[#replies + 1] = add(keys, arguments)
end
return replies

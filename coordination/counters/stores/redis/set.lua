-- Set, reset, or compare and set a counter.
--
--     KEYS and ARGV[1] to ARGV[4] as in add.lua
--     ARGV[5] kind       the event's kind
--     ARGV[6] new        the value to write
--     ARGV[7] expected   '' or the value that the counter must have
--     ARGV[8] signature  a summary of the request, to detect a reused op id
--     ARGV[9] rules      as in bounds.lua
--     ARGV[10] note      as in add.lua
--     Returns "status value version signature" as add.lua does. The status may also be mismatch.
local KIND, EXPECTED, SIGNATURE, RULES, NOTE = ARGV[5], ARGV[7], ARGV[8], ARGV[9], ARGV[10]
--#include stored_result.lua
--#include bounds.lua

local before, version = initial, '0'
if current then before, version = string.match(current, '^(%S+) (%S+)$') end
local value = string.sub(version, 1, 1) == '+' and initial or before  -- see delete.lua
local negative, positive = 0, 0
if held then negative, positive = string.match(held, '^(%S+) (%S+)$') end

local after, rejection = ARGV[6], nil
if EXPECTED ~= '' and EXPECTED ~= value then
    rejection = 'mismatch '
elseif after + negative < lowest or after + positive > highest then
    rejection = 'exceeded '
end
if rejection then
    if if_refused ~= saved then redis.call('SET', KEYS[5], if_refused) end
    local result = rejection .. value .. ' ' .. version .. ' ' .. SIGNATURE
    if save_result then save_result(result, TTL) end
    return result .. ' ' .. (saved or '')
end
version = string.format('%.0f', version + 1)
if if_applied then NOTE = NOTE .. checked .. '"bounds":[' .. if_applied .. '],' end
--#include emit_event.lua
redis.call('SET', KEYS[1], after .. ' ' .. version)
--#include save_bounds.lua
local result = 'done ' .. after .. ' ' .. version .. ' ' .. SIGNATURE
if save_result then save_result(result, TTL) end
return result

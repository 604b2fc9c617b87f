-- Add to a counter. This is the hot path, so the script does as little as possible.
--
--     KEYS[1] value   string  "value version", or a tombstone; see delete.lua
--     KEYS[2] result  string  the result of this call, for retries; see op_id_results.lua
--     KEYS[3] events  stream  one entry per event, with its timestamp as the id
--     KEYS[4] held    string  the sums of the holds, "negative positive"; see hold_totals.lua
--     KEYS[5] bounds  string  the saved bounds; see bounds.lua
--     ARGV[1] name   ARGV[2] node   ARGV[3] op id
--     ARGV[4] ttl     how long to store the result, in milliseconds. '' stores none. A leading
--                     minus marks the retry of a call whose result was not stored.
--     ARGV[5] amount
--     ARGV[6] rules   as in bounds.lua
--     ARGV[7] note    the event's extra data: '' or the first members of a JSON object and a comma
--     Returns "done value version +amount", "exceeded …" if nothing was written, or "unknown …".
--     A refusal or a stored result is followed by a space and the saved bounds, if there are any.
--
-- Values stay within 2^53 - 1, where Lua numbers are exact. `tostring` would round them, so numbers
-- are formatted only with `%.0f`. Times are microseconds by this server's clock.
local KIND, AMOUNT, RULES, NOTE = 'counter.added', ARGV[5], ARGV[6], ARGV[7]
local SIGNATURE = '+' .. AMOUNT
--#include stored_result.lua
--#include bounds.lua

local before, version = initial, '0'
if current then
    local space = string.find(current, ' ', 2, true)
    before, version = string.sub(current, 1, space - 1), string.sub(current, space + 1)
end

local value = string.byte(version) == 43 and initial or before  -- 43 is a tombstone's '+'
local sum = value + AMOUNT
local is_negative, worst = string.byte(AMOUNT) == 45, sum
if held then
    local _, _, negative, positive = string.find(held, '^(%S+) (%S+)$')
    worst = sum + (is_negative and negative or positive)
end
if is_negative and worst < lowest or not is_negative and worst > highest and AMOUNT ~= '0' then
    if if_refused ~= saved then redis.call('SET', KEYS[5], if_refused) end
    local result = 'exceeded ' .. value .. ' ' .. version .. ' ' .. SIGNATURE
    if save_result then save_result(result, TTL) end
    return result .. ' ' .. (saved or '')
end
local after = string.format('%.0f', sum)
version = string.format('%.0f', version + 1)

if if_applied then NOTE = NOTE .. checked .. '"bounds":[' .. if_applied .. '],' end
if not save_result and if_applied == saved then
    --#only_calls SET
end
-- Emit the event first, and fail without it: it is how a retry recognizes this call.
--#include emit_event.lua
redis.call('SET', KEYS[1], after .. ' ' .. version)
--#include save_bounds.lua
local result = 'done ' .. after .. ' ' .. version .. ' ' .. SIGNATURE
if save_result then save_result(result, TTL) end
return result

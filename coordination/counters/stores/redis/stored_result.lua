-- Return the stored result if this call is a retry. Otherwise define `current`, `held` and `saved`,
-- the values of KEYS[1], KEYS[4] and KEYS[5], and `save_result`, which is nil if the result is not
-- to be stored.
local found = redis.call('MGET', KEYS[2], KEYS[1], KEYS[4], KEYS[5])
local stored_result, current, held, saved = found[1], found[2], found[3], found[4]
if stored_result then return stored_result .. ' ' .. (saved or '') end

local TTL, save_result = ARGV[4], nil
if TTL ~= '' then
--#include op_id_results.lua
    stored_result, save_result = open_result(KEYS[2])
    if stored_result then return stored_result .. ' ' .. (saved or '') end
end
if string.byte(TTL) == 45 then
    TTL = string.sub(TTL, 2)
--#include find_first_attempt.lua
    stored_result = find_first_attempt(SIGNATURE)
    if stored_result then
        save_result(stored_result, TTL)
        return stored_result
    end
end

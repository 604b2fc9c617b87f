-- Read the result of an earlier call with this op id into `saved`, and define `save_result`.
--
-- A result that outlasts `RESULT_TTL_MS` belongs to a caller's op id, and is stored compactly. The
-- others are gone within seconds, and a key of their own is faster.
local saved, save_result
if tonumber(ARGV[4]) > 20000 then
    --#include op_id_results.lua
    saved, save_result = open_result(KEYS[11])
else
    saved = redis.call('GET', KEYS[11])
    save_result = function(result, ttl_ms) redis.call('SET', KEYS[11], result, 'PX', ttl_ms) end
end

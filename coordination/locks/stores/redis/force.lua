-- Remove all holders on an operator's request.
--
--     ARGV[4] details     JSON with the actor and the reason
--     ARGV[5] result_ttl  how long the result is remembered, in ms
--
-- Returns the tokens of the removed holders. Every later token is greater.
--#include prelude.lua

--#include wait_queue.lua

local stored_result = op_id_result or redis.call('GET', RESULT)
if stored_result then return cjson.decode(stored_result) end
local lost = {}
for id, record in pairs(holders()) do
    redis.call('HDEL', HELD, id)
    emit('lock.forced', id, record.token, ARGV[4])
    table.insert(lost, record.token)
end
-- cjson would encode an empty table as an object.
save_result(#lost > 0 and cjson.encode(lost) or '[]', ARGV[5])
local current = {}
serve_queue(current, 0)
set_key_expiry(current)
return lost

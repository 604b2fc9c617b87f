-- Save the result of a reserve call again, from the messages that its op id still holds.
--
--   ARGV[4]    how long to save the result, in milliseconds
--   Returns    1 if the op id holds any message, otherwise 0
--#include prelude.lua
redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory, and fails on a read-only server
local ids = {}
local heads = redis.call('HGET', KEYS[15], OP)
if heads then
    local _, block_ids = parse_heads(heads)
    ids[1] = block_ids
else
    for _, id in ipairs(redis.call('ZRANGE', KEYS[5], 0, -1)) do
        local attempt = redis.call('HGET', KEYS[6], id) or ''
        if string.match(attempt, '^%d+\n([^\n]*)') == OP then table.insert(ids, id) end
    end
end
if #ids == 0 then return 0 end
redis.call('SET', KEYS[11], table.concat(ids, ' '), 'PX', ARGV[4])
return 1

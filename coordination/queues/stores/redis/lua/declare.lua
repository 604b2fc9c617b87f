-- Save the queue's declaration, unless it already has one.
--
--   ARGV[4]    the declaration, as JSON
--   ARGV[5]    '1' to replace an existing declaration
--   Returns    the declaration now in effect
--#include prelude.lua
local current = redis.call('HGET', KEYS[1], 'd')
if current and ARGV[5] ~= '1' then return current end
if current ~= ARGV[4] then
    redis.call('HSET', KEYS[1], 'd', ARGV[4])
    redis.call('SADD', KEYS[13], NAME)
    emit(KEYS[1], KEYS[12], 'queue.declared', NAME, ARGV[4])
end
return ARGV[4]

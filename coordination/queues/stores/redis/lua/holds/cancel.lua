-- Release a hold's capacity, and block a late `hold` call for the same branch.
--
--   KEYS[17], KEYS[18] and ARGV[3] are as in hold.lua
--   ARGV[4]    how long to block late calls, in milliseconds
--   Returns    'cancelled' | 'applied'
--#include prelude.lua
local reserved = redis.call('HGET', KEYS[17], OP)
if reserved then
    redis.call('HDEL', KEYS[17], OP)
    redis.call('HINCRBY', KEYS[1], 'rooms', -reserved)
elseif redis.call('GET', KEYS[18]) == 'applied' then
    return 'applied'
end
redis.call('SET', KEYS[18], 'cancelled', 'PX', ARGV[4])
return 'cancelled'

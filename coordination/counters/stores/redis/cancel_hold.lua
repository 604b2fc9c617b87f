-- Release the hold of an aborted transaction, and reject a hold that arrives late.
--
--     ARGV[4] ttl   how long to reject late holds, in milliseconds
--     Returns 'cancelled' or 'applied'
--#include hold_totals.lua
local amount = redis.call('HGET', KEYS[6], ARGV[3])
if amount then
    redis.call('HDEL', KEYS[6], ARGV[3])
    update_totals(tonumber(amount), -1)
elseif redis.call('GET', KEYS[2]) == 'applied' then
    return 'applied'
end
redis.call('SET', KEYS[2], 'cancelled', 'PX', ARGV[4])
return 'cancelled'

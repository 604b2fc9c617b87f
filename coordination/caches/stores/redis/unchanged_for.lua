-- Report for how long a key has certainly not been written, deleted or cleared.
--
-- KEYS as in set.lua
-- ARGV[1] key
--   → microseconds
--#include change_times.lua
local all, own = unpack(redis.call('HMGET', CHANGES, 'all', field_of(ARGV[1])))
return all and micros(redis.call('TIME')) - math.max(all, own or 0) or 0

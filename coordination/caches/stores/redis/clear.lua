-- Hide every value of one shard. remove_cleared.lua deletes the values afterwards.
--
-- KEYS[1] unused; KEYS[2], KEYS[3], ARGV[3], ARGV[4] and ARGV[6] as in set.lua
--   → the sequence number of this change
redis.call('DEL', KEYS[3])   -- needs no memory; after one write, Redis allows the rest when out of memory
--#include next_version.lua
redis.call('SET', KEYS[3], number)
redis.call('HSET', CHANGES, 'all', micros(clock))
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return number

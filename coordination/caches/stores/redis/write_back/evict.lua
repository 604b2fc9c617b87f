-- Delete a cached value without journaling it, and publish the change. The next read loads the
-- value from the journal or the source.
--
-- KEYS, ARGV[3], ARGV[4] and ARGV[6] as in set.lua and append_entry.lua
--   → as delete.lua
redis.call('DEL', KEYS[4], KEYS[8])   -- a value that is being loaded may be outdated
local existed = redis.call('DEL', KEYS[1])
--#include next_version.lua
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return existed .. ' ' .. head

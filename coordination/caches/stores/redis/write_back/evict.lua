-- Delete a cached value without journaling it, and publish the change. The next read loads the
-- value from the journal or the source.
--
-- KEYS, ARGV[3], ARGV[4] and ARGV[6] as in set.lua and append_entry.lua
-- ARGV[2] milliseconds for which a write still counts as a change of the evicted value, or ''
--   → as delete.lua
--#include write_back/had_value.lua
local remembers = ARGV[2] ~= '' and had_value()
redis.call('DEL', KEYS[4], KEYS[8])   -- a value that is being loaded may be outdated
local existed = redis.call('DEL', KEYS[1])
--#include next_version.lua
if remembers then redis.call('SET', KEYS[10], number, 'PX', ARGV[2]) end
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6])
return existed .. ' ' .. head

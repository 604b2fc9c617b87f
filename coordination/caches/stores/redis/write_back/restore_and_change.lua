-- Cache a missing value and change it in one step, so that no eviction can come between.
--
-- KEYS as in append_entry.lua
-- ARGV[1] to ARGV[6] those of the change, which is incr.lua or touch.lua
-- ARGV[7…] those of restore.lua
--   → as the change
local function restore(ARGV)
--#include $restore
end
local function change()
--#include $change
end
local restored = restore({unpack(ARGV, 7)})
local reply = change()
-- The value may be older than a forget(), so it must not stay without a journal entry.
if restored and type(reply) ~= 'string' then redis.call('DEL', KEYS[1]) end
return reply

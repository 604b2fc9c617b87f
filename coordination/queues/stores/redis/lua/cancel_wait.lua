-- Remove a waiter. If it was already notified, notify the next one instead.
--
--   ARGV[4]    the waiter, as 'channel op'
--#include prelude.lua
if redis.call('ZREM', KEYS[10], ARGV[4]) == 0 then wake(KEYS[10], 1) end
return 1

-- Read a value.
--
-- KEYS as in set.lua
--   → {stored value, PTTL}, or false if there is no value
--#include current_value.lua
return stored and {stored, redis.call('PTTL', KEYS[1])}

-- Replace the end of a hash field's value, unless it has changed. Re-encryption uses this script.
--
--   KEYS[1]    the hash
--   ARGV[1]    the field
--   ARGV[2]    the expected end, which may be the whole value
--   ARGV[3]    its replacement
--   Returns    1 if the value was changed, otherwise 0
local value = redis.call('HGET', KEYS[1], ARGV[1])
if not value or string.sub(value, -#ARGV[2]) ~= ARGV[2] then return 0 end
redis.call('HSET', KEYS[1], ARGV[1], string.sub(value, 1, #value - #ARGV[2]) .. ARGV[3])
return 1

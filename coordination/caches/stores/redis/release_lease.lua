-- End a get_or_set lease without writing a value.
--
-- KEYS[1] lease, ARGV[1] token  see acquire_lease.lua
--   → 1 if the caller held the lease, else 0
local lease = redis.call('GET', KEYS[1])
if not lease or string.match(lease, '^%x+') ~= string.match(ARGV[1], '^%x+') then return 0 end
return redis.call('DEL', KEYS[1])

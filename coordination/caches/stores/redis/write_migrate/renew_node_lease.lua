-- Start or extend a node's lease, unless the node has been drained.
--
-- KEYS[1] lease    string  exists while the node is live
-- KEYS[2] drained  string  exists once the node has been told to stop owning keys
-- ARGV[1] ttl      of the lease, in milliseconds
--   → 'drained' (nothing is changed), 'renewed', or 'new' if the node had no lease
if redis.call('EXISTS', KEYS[2]) == 1 then return 'drained' end
return redis.call('SET', KEYS[1], '', 'PX', ARGV[1], 'GET') and 'renewed' or 'new'

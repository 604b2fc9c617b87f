-- Trim the flushed entries of one shard, unless another flusher has taken the shard over.
--
-- KEYS[1] leases, KEYS[2] journal, KEYS[3] dirty  see assign_shards.lua and append_entry.lua
-- ARGV[1] shard
-- ARGV[2] token   the flusher's fencing token
-- ARGV[3] number  of the last flushed entry
-- ARGV[4…] for each key, the key and the number of its last flushed change
--   → 1, or 0 if the flusher has lost the shard
--#key_types 3 hash
local lease = redis.call('HGET', KEYS[1], ARGV[1])
if not lease or string.match(lease, '^%d+') ~= ARGV[2] then return 0 end
redis.call('XTRIM', KEYS[2], 'MINID', ARGV[3] .. '-1')
if redis.call('XLEN', KEYS[2]) == 0 then
    redis.call('UNLINK', KEYS[3])
    return 1
end
for index = 4, #ARGV, 2 do
    if redis.call('HGET', KEYS[3], ARGV[index]) == ARGV[index + 1] then
        redis.call('HDEL', KEYS[3], ARGV[index])
    end
end
return 1

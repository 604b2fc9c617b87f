-- Publish every shard's latest sequence number on one process's own channel. The reply arrives
-- after all earlier notifications.
--
-- KEYS     the sequence counter of each shard, like KEYS[2] in set.lua
-- ARGV[1]  the process's channel
-- ARGV[2]  the probe's id
--   → the number of subscribers that received it
local clock = redis.call('TIME')
local numbers = redis.call('MGET', unpack(KEYS))
for shard = 1, #KEYS do numbers[shard] = numbers[shard] or '0' end
return redis.call('PUBLISH', ARGV[1], 'e ' .. ARGV[2] .. ' ' .. clock[1] .. ' ' .. clock[2] .. ' '
    .. table.concat(numbers, ' '))

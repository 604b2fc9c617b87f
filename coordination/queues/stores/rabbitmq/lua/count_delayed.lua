-- Count the messages that are waiting for a retry.
--
--   KEYS[1]    the queue's delayed messages, by due time
--   ARGV[1]    how long a due message may take to return to its queue, in milliseconds
local clock = redis.call('TIME')
local cutoff = clock[1] * 1000 + math.floor(clock[2] / 1000) - ARGV[1]
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', '(' .. cutoff)
return redis.call('ZCARD', KEYS[1])

-- Read what is known about the messages that have left a queue, for the observer.
--
--   KEYS[1]    hash with these fields. Times are microseconds of the server's clock.
--                received   the deliveries that begin_attempt.lua has seen
--                prefetch   the highest prefetch limit of a process
--                died       the messages that were dead-lettered
--                untracked  until when Concord may remove messages without counting them
--                browsed    until when Concord may hold messages that it will requeue
--                duplicates the duplicates that were dropped
--   ARGV       optionally, a time field to extend, and the milliseconds from now
--   Returns    {now, the fields in this order}
local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]
if ARGV[1] then
  local ends = math.max(redis.call('HGET', KEYS[1], ARGV[1]) or 0, now + ARGV[2] * 1000)
  -- A first write that needs no memory lets the script run at `maxmemory`.
  redis.call('HDEL', KEYS[1], ARGV[1])
  redis.call('HSET', KEYS[1], ARGV[1], string.format('%.0f', ends))
end
local reply = redis.call('HMGET', KEYS[1], 'received', 'prefetch', 'died', 'untracked', 'browsed',
  'duplicates')
for index = 1, #reply do reply[index] = tonumber(reply[index] or 0) end
return {now, unpack(reply)}

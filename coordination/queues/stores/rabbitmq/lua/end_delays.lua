-- Record that messages no longer wait, unless they have been delayed again.
--
--   KEYS       the queue's set of delayed messages, then each message's record
--   ARGV       for each message, its id and the end of the delay, as delays.lua has returned it
--#key_types 1 zset
for number = 2, #KEYS do
  local id, due = unpack(ARGV, 2 * number - 3, 2 * number - 2)
  if tonumber(redis.call('HGET', KEYS[number], 'due') or 0) == tonumber(due) then
    redis.call('HDEL', KEYS[number], 'due')
    redis.call('ZREM', KEYS[1], id)
  end
end
return 1

-- Mark messages as done, so that any later delivery of them is dropped.
--
--   KEYS       the hash that outflow.lua reads, then each message's record
--   ARGV[1]    op id
--   ARGV[2]    the time to live of a completed record, in milliseconds
--   ARGV[3]    '1' if the messages were dead-lettered
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
for number = 2, #KEYS do
  local key = KEYS[number]
  local last = tonumber(redis.call('HGET', key, 'last') or '0')
  redis.call('DEL', key)
  redis.call('HSET', key, 'done', ARGV[1])
  -- Keep the record at least until the last delayed copy is due.
  if last > now then redis.call('HSET', key, 'last', last) end
  if redis.call('EXISTS', key .. ':held') == 0 then
    redis.call('PEXPIRE', key, ARGV[2] + math.max(0, last - now))
  end
end
if ARGV[3] == '1' then redis.pcall('HINCRBY', KEYS[1], 'died', #KEYS - 1) end
return 1

-- Forget all about messages, except when their last delayed copy is due.
--
--   KEYS       each message's record
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
for _, key in ipairs(KEYS) do
  local last = tonumber(redis.call('HGET', key, 'last') or '0')
  redis.call('DEL', key)
  if last > now then
    redis.call('HSET', key, 'last', last)
    redis.call('PEXPIRE', key, last - now)
  end
end
return 1

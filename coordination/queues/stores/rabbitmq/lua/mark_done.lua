-- Mark messages as done, so that any later delivery of them is dropped.
--
--   KEYS       each message's record
--   ARGV[1]    op id
--   ARGV[2]    the time to live of a completed record, in milliseconds
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
for _, key in ipairs(KEYS) do
  local last = tonumber(redis.call('HGET', key, 'last') or '0')
  redis.call('DEL', key)
  redis.call('HSET', key, 'done', ARGV[1])
  -- Keep the record at least until the last delayed copy is due.
  if redis.call('EXISTS', key .. ':held') == 0 then
    redis.call('PEXPIRE', key, ARGV[2] + math.max(0, last - now))
  end
end
return 1

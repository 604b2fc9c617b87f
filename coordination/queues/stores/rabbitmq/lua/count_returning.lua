-- Count the messages whose redelivery is due. begin_attempt.lua describes the fields of a record.
--
--   KEYS       each message's record
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
local count = 0
for _, key in ipairs(KEYS) do
  local record = redis.call('HMGET', key, 'n', 'dead', 'open', 'until', 'due')
  local is_pending = record[1] and not record[2]   -- a completed record has no `n`
  local is_leased = record[3] == '1' and tonumber(record[4]) > now
  local is_due = tonumber(record[5] or '0') <= now
  if is_pending and is_due and not is_leased then count = count + 1 end
end
return count

-- Check which messages are in flight.
--
--   KEYS       each message's record
--   Returns    for each message, 1 if it has an unsettled attempt with a valid lease, otherwise 0
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
local results = {}
for number, key in ipairs(KEYS) do
  local record = redis.call('HMGET', key, 'open', 'until')
  results[number] = record[1] == '1' and tonumber(record[2]) > now and 1 or 0
end
return results

-- Extend leases.
--
--   KEYS       each message's record
--   ARGV[1]    the lease, in milliseconds
--   ARGV[2…]   for each message, the attempt number and the op id that reserved it
--   Returns    for each message, 1 if that attempt is the latest and is unsettled, otherwise 0
local clock = redis.call('TIME')
local ends = clock[1] * 1000 + math.floor(clock[2] / 1000) + ARGV[1]
local results = {}
for number, key in ipairs(KEYS) do
  local record = redis.call('HMGET', key, 'n', 'op', 'open')
  local valid = record[1] == ARGV[2 * number] and record[2] == ARGV[2 * number + 1] and record[3] == '1'
  if valid then redis.call('HSET', key, 'until', ends) end
  results[number] = valid and 1 or 0
end
return results

-- Read what messages are waiting for. begin_attempt.lua describes the fields of a record.
--
--   KEYS       each message's record
--   Returns    for each message, {1 if it is in flight, its attempts, the op id of the last one,
--              when its delay ends or 0 if it has none}
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
local results = {}
for number, key in ipairs(KEYS) do
  local open, ends, attempts, op, due =
    unpack(redis.call('HMGET', key, 'open', 'until', 'n', 'op', 'due'))
  local is_leased = open == '1' and tonumber(ends) > now
  due = tonumber(due or 0)
  results[number] = {is_leased and 1 or 0, tonumber(attempts or 0), op or '', due > now and due or 0}
end
return results

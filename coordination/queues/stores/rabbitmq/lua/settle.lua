-- Record the outcome of attempts. begin_attempt.lua describes the fields of a record.
--
--   KEYS       the queue's set of delayed messages, then each message's record
--   ARGV[1]    op id
--   ARGV[2]    the time to live of a completed record, in milliseconds
--   ARGV[3…]   for each message: id, attempt number, the op id that reserved it, action, error,
--              and the delay in milliseconds (0 for none)
--   Returns    for each message, 1 if that attempt was still the latest, otherwise 0
--#key_types 1 zset
local op, ttl = ARGV[1], tonumber(ARGV[2])
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
if #KEYS == 1 then redis.call('ZREM', KEYS[1], '') end   -- a trial write
local results = {}
for number = 2, #KEYS do
  local key, at = KEYS[number], (number - 2) * 6 + 3
  local id, attempt, reserved_by, action = ARGV[at], ARGV[at + 1], ARGV[at + 2], ARGV[at + 3]
  local record = redis.call('HMGET', key, 'n', 'op', 'open', 'said', 'done', 'suspect')
  if attempt == '-1' then attempt = record[1] end   -- ANY_ATTEMPT
  local valid = record[5] == op or (not record[5] and record[4] == op)
  if not valid and not record[5] and record[1] == attempt and record[2] == reserved_by and record[3] == '1' then
    valid = true
    local last = tonumber(redis.call('HGET', key, 'last') or '0')
    if action == 'ack' then
      -- Keep the record at least until the last delayed copy is due.
      local ttl = ttl + math.max(0, last - now)
      redis.call('DEL', key)
      redis.call('HSET', key, 'done', op)
      -- While a transaction may still republish the message, the record must not expire.
      if redis.call('EXISTS', key .. ':held') == 0 then redis.call('PEXPIRE', key, ttl) end
    else
      if action == 'release' then
        -- The attempt never started. For a suspect, the previous attempt remains unsettled.
        redis.call('HSET', key, 'n', attempt - 1, 'op', '', 'open', record[6], 'until', 0,
          'said', op)
      else
        redis.call('HSET', key, 'n', attempt, 'open', 0, 'said', op, 'error', ARGV[at + 4])
      end
      if action == 'dead' then redis.call('HSET', key, 'dead', 1) end
      local due = now + ARGV[at + 5]
      if due > now then
        redis.call('ZADD', KEYS[1], due, id)
        last = math.max(last, due)
        redis.call('HSET', key, 'due', due, 'last', last)
        redis.call('PEXPIRE', key, math.max(redis.call('PTTL', key), last - now + ttl))
      end
    end
  end
  results[#results + 1] = valid and 1 or 0
end
return results

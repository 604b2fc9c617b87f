-- Count an attempt for each delivered message, before its handler starts.
--
--   KEYS       the queue's set of delayed messages, each message's record, then the hash that
--              outflow.lua reads
--   ARGV[1]    op id
--   ARGV[2]    attempts after which a message with an expired lease is dead-lettered; 0 for never
--   ARGV[3]    the record's time to live, in milliseconds
--   ARGV[4]    the initial lease, in milliseconds
--   ARGV[5…]   for each message, its id, copy id and earlier id, then the process's prefetch limit
--
-- A record is a hash with these fields. Times are milliseconds of the server's clock.
--
--   n          the number of attempts
--   op, copy   the op id and the copy id of the last attempt
--   until      when the last attempt's lease expires
--   open       1 while the last attempt is not settled
--   suspect    1 if the attempt before it ended with an expired lease
--   error      the last error
--   said       the op id of the last settlement other than an ack
--   due        when the copy that was published for a retry is due
--   last       when the last of all delayed copies is due
--   done       the op id that completed the message
--   dead       present once the message must be dead-lettered
--   earlier    an `EarlierStart`
--   claimed    1 once a message has continued this record of Concord 0.7
--#key_types 1 zset
local op, max_attempts, ttl, lease = ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3]), tonumber(ARGV[4])
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)

-- Concord 0.7 kept the record of a foreign message under its id alone. Let the first redelivered
-- message with that id continue the record. Return the time left of a lease that must end first.
local function continue_earlier(key, earlier_key)
  if redis.call('EXISTS', key) == 1 then return 0 end
  local copy, open, ends, due, claimed =
    unpack(redis.call('HMGET', earlier_key, 'copy', 'open', 'until', 'due', 'claimed'))
  if claimed then return 0 end
  if copy == '' and open == '1' and tonumber(ends) > now then return ends - now end
  if copy == '' and not due then
    redis.call('HSET', key, 'earlier', 'continued', unpack(redis.call('HGETALL', earlier_key)))
    redis.call('HSET', earlier_key, 'claimed', 1)
  elseif not copy then
    redis.call('HSET', key, 'earlier', 'possible')
  end
  redis.call('PEXPIRE', key, ttl)
  return 0
end

local results, started = {}, false
for number = 2, #KEYS - 1 do
  local key, id, copy, earlier_id = KEYS[number], unpack(ARGV, 3 * number - 1, 3 * number + 1)
  local earlier_lease = 0
  if earlier_id ~= '' then
    earlier_lease = continue_earlier(key, string.sub(key, 1, #key - #id) .. earlier_id)
  end
  local record = redis.call('HMGET', key, 'n', 'op', 'open', 'suspect', 'error', 'done', 'dead',
    'copy', 'until', 'due', 'last', 'earlier')
  local earlier = record[12] or ''
  local attempts, suspect, error = tonumber(record[1] or '0'), record[3] == '1', record[5] or ''
  local due, last = tonumber(record[10] or '0'), tonumber(record[11] or '0')
  local delayed = attempts .. '.' .. (record[2] or '') .. '.'
  local other = record[8] and record[8] ~= copy
  if earlier_lease > 0 then
    results[#results + 1] = {'held', 0, 0, '', earlier_lease}
  elseif record[6] then
    results[#results + 1] = {'done', 0, 0, '', 0}
  elseif record[7] then
    results[#results + 1] = {'dead', attempts, 0, error, 0}
  elseif suspect and other and tonumber(record[9]) > now then
    -- A duplicate: another copy is in flight, and will be redelivered if it is not completed.
    results[#results + 1] = {'twin', 0, 0, '', 0}
  elseif suspect and record[2] == op and not other then
    started = true
    results[#results + 1] = {'begun', attempts, tonumber(record[4]), error, 0, earlier}
    if record[4] == '1' then break end
    redis.call('ZREM', KEYS[1], id)
  elseif suspect and tonumber(record[9]) > now then
    -- The consumer may be dead or only disconnected. That is unknown until its lease expires.
    results[#results + 1] = {'held', attempts, 0, '', record[9] - now}
  elseif due > now and string.sub(copy, 1, #delayed) ~= delayed then
    -- The consumer that delayed the message may have died before publishing the delayed copy.
    results[#results + 1] = {'early', attempts, 0, record[2], due - now}
  else
    if suspect and started then break end
    if suspect and max_attempts > 0 and attempts >= max_attempts then
      results[#results + 1] = {'dead', attempts, 1, error, 0}
    else
      started, attempts = true, attempts + 1
      redis.call('HSET', key, 'n', attempts, 'op', op, 'open', 1, 'suspect', suspect and 1 or 0,
        'copy', copy, 'until', now + lease)
      redis.call('HDEL', key, 'due')
      redis.call('PEXPIRE', key, ttl + math.max(0, last - now))
      results[#results + 1] = {'begun', attempts, suspect and 1 or 0, error, 0, earlier}
      if suspect then
        redis.call('ZREM', KEYS[1], id)
        break
      end
    end
    redis.call('ZREM', KEYS[1], id)
  end
end
-- A failed count must not fail the delivery.
local outflow, prefetch = KEYS[#KEYS], tonumber(ARGV[#ARGV])
if type(redis.pcall('HINCRBY', outflow, 'received', #results)) == 'number'
    and prefetch > tonumber(redis.call('HGET', outflow, 'prefetch') or '0') then
  redis.call('HSET', outflow, 'prefetch', prefetch)
end
return results

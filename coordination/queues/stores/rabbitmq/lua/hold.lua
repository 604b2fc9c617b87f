-- Read or change the state of a hold: the messages that a transaction branch has prepared.
--
--   KEYS[1]    hash: branch → number of messages, while the hold is open
--   KEYS[2]    string: 'applied' or 'cancelled', once the hold has finished
--   KEYS[3…]   for each message, its record and a key that exists while it may be republished
--   ARGV[1]    the action: 'look' (read only), 'hold', 'applied' or 'cancel'
--   ARGV[2]    the branch
--   ARGV[3]    for 'hold', the transaction's deadline on the server's clock, in microseconds;
--              for 'cancel', how long to block late holds, in milliseconds;
--              for 'applied', the time to live of a completed record, in milliseconds
--   Returns    'held' | 'late' | 'applied' | 'cancelled' | 'gone'
local action, branch, argument = ARGV[1], ARGV[2], ARGV[3]
local held = redis.call('HEXISTS', KEYS[1], branch) == 1
local finished = redis.call('GET', KEYS[2])

if action == 'look' then return held and 'held' or finished or 'gone' end
if action == 'hold' then
  if finished then return finished end
  if held then return 'held' end
  local clock = redis.call('TIME')
  if clock[1] * 1000000 + clock[2] > tonumber(argument) then return 'late' end
  redis.call('HSET', KEYS[1], branch, (#KEYS - 2) / 2)
  for number = 4, #KEYS, 2 do redis.call('SET', KEYS[number], branch) end
  return 'held'
end
if action == 'applied' and not held then return finished or 'gone' end
if action == 'cancel' and not held and finished == 'applied' then return finished end
redis.call('HDEL', KEYS[1], branch)
for number = 4, #KEYS, 2 do
  redis.call('DEL', KEYS[number])
  -- The record had no expiry while the message could still be republished.
  if redis.call('HEXISTS', KEYS[number - 1], 'done') == 1 then
    redis.call('PEXPIRE', KEYS[number - 1], action == 'applied' and argument or '1000')
  end
end
if action == 'cancel' then
  redis.call('SET', KEYS[2], 'cancelled', 'PX', argument)
  return 'cancelled'
end
-- No expiry: the caller sets one once the branch has recorded the outcome itself.
redis.call('SET', KEYS[2], 'applied')
return 'applied'

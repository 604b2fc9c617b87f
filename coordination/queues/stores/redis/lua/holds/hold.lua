-- Reserve capacity for the messages of a transaction branch.
--
--   KEYS[17]   hash: branch → number of messages. The config field `rooms` is their sum
--   KEYS[18]   string: 'applied' or 'cancelled', once this branch's hold has finished
--   ARGV[3]    the branch
--   ARGV[4]    the number of messages
--   ARGV[5]    max_length, or '' for no limit
--   ARGV[6]    the transaction's deadline on the server's clock. A later call reserves nothing
--   Returns    'held' | 'late' | 'applied' | 'cancelled' | 'undeclared' | 'paused' | 'full'
--#include prelude.lua
local state = redis.call('HMGET', KEYS[1], 'd', 'pp')
if not state[1] then return 'undeclared' end
local finished = redis.call('GET', KEYS[18])
if finished then return finished end
if redis.call('HEXISTS', KEYS[17], OP) == 1 then return 'held' end
if now > tonumber(ARGV[6]) then return 'late' end
if state[2] == '1' then return 'paused' end
--#include messages.lua
if ARGV[5] ~= '' then
    local q = queue_keys(NAME, 1)
    make_room(q)
    if length(q) + ARGV[4] > tonumber(ARGV[5]) then return 'full' end
end
redis.call('HSET', KEYS[17], OP, ARGV[4])
redis.call('HINCRBY', KEYS[1], 'rooms', ARGV[4])
return 'held'

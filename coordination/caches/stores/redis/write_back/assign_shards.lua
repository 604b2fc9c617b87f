-- Divide the shards among the live flushers, or release all of the caller's shards.
--
-- KEYS[1] flushers  sorted set  flusher id → its expiry, in milliseconds on the Redis clock
-- KEYS[2] leases    hash        shard → "token until id"; journal → the journal's id
-- ARGV[1] id
-- ARGV[2] lease     milliseconds; 0 releases every shard
-- ARGV[3] guest     '1': take only free shards, and do not count as a flusher
-- ARGV[4] name      the id to give the journal if it has none yet
-- ARGV[5…] shards
--   → the journal's id, then the shard and fencing token of each shard that the caller now holds
--#key_types 1 zset hash
local clock = redis.call('TIME')
local now = clock[1] * 1000 + math.floor(clock[2] / 1000)
redis.call('HSETNX', KEYS[2], 'journal', ARGV[4])
local until_ms, fair_share = string.format('%.0f', now + ARGV[2]), #ARGV - 4
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if ARGV[2] == '0' then
    redis.call('ZREM', KEYS[1], ARGV[1])
    fair_share = 0
elseif ARGV[3] ~= '1' then
    redis.call('ZADD', KEYS[1], until_ms, ARGV[1])
    fair_share = math.ceil(fair_share / redis.call('ZCARD', KEYS[1]))
end
local mine, free, reply = {}, {}, {redis.call('HGET', KEYS[2], 'journal')}
for index = 5, #ARGV do
    local shard = ARGV[index]
    local lease = redis.call('HGET', KEYS[2], shard)
    local token, expires, owner = string.match(lease or '0 0 ', '^(%d+) (%d+) (.*)$')
    if tonumber(expires) <= now then
        free[#free + 1] = {shard, token}
    elseif owner == ARGV[1] then
        mine[#mine + 1] = {shard, token}
    end
end
for index, held in ipairs(mine) do
    if index <= fair_share then
        redis.call('HSET', KEYS[2], held[1], held[2] .. ' ' .. until_ms .. ' ' .. ARGV[1])
        reply[#reply + 1] = held[1]
        reply[#reply + 1] = held[2]
    else
        -- Keep the token, because the next holder's must be higher.
        redis.call('HSET', KEYS[2], held[1], held[2] .. ' 0 ')
    end
end
for index = 1, math.min(#free, fair_share - #mine) do
    local shard, last = free[index][1], tonumber(free[index][2])
    local token = string.format('%.0f', math.max(clock[1] * 1000000 + clock[2], last + 1))
    redis.call('HSET', KEYS[2], shard, token .. ' ' .. until_ms .. ' ' .. ARGV[1])
    reply[#reply + 1] = shard
    reply[#reply + 1] = token
end
return reply

-- Count the queue's stored messages and read its totals, in one atomic step.
--
--   ARGV[4]    the maximum number of blocks to count individually
--   Returns    {now, '1' if the count is exact, individual messages, their entries in the state
--              sets, ready blocks, blocks in flight, block bodies, messages in ready blocks,
--              messages in blocks in flight, config…}
--#include prelude.lua
local max_blocks = tonumber(ARGV[4])
local ready_heads, in_flight = redis.call('LLEN', KEYS[14]), redis.call('HLEN', KEYS[15])
local counted = ready_heads + in_flight <= max_blocks

local SIZE = '^%d+ %d+ (%d+)'
local fifo, held, held_heads = 0, 0, 0
if counted then
    for from = 0, ready_heads - 1, 1000 do
        for _, head in ipairs(redis.call('LRANGE', KEYS[14], from, from + 999)) do
            fifo = fifo + string.match(head, SIZE)
        end
    end
end
if in_flight <= max_blocks then
    for _, heads in ipairs(redis.call('HVALS', KEYS[15])) do
        for head in string.gmatch(heads, '[^\n]+') do
            held_heads, held = held_heads + 1, held + string.match(head, SIZE)
        end
    end
else
    held_heads = redis.call('HLEN', KEYS[16]) - ready_heads  -- Assume that they match.
end
return {
    NOW, counted and '1' or '0', redis.call('HLEN', KEYS[2]),
    redis.call('ZCARD', KEYS[3]) + redis.call('ZCARD', KEYS[4]) + redis.call('ZCARD', KEYS[5])
        - in_flight + redis.call('ZCARD', KEYS[7]),
    ready_heads, held_heads, redis.call('HLEN', KEYS[16]), fifo, held,
    redis.call('HGETALL', KEYS[1]),
}

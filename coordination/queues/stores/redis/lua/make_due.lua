-- End the delays of messages. The next `reserve` makes them ready.
--
--   ARGV[4…]   the ids
--   Returns    the ids of the messages that are in the queue, and neither in flight nor in a block
--#include prelude.lua
redis.call('ZREM', KEYS[10], '')
local due = {}
for index = 4, #ARGV do
    local id = ARGV[index]
    if redis.call('HEXISTS', KEYS[2], id) == 1 and not redis.call('ZSCORE', KEYS[5], id) then
        if tonumber(redis.call('ZSCORE', KEYS[4], id) or 0) > now then
            redis.call('ZADD', KEYS[4], NOW, id)
        end
        due[#due + 1] = id
    end
end
wake(KEYS[10], #due)
return due

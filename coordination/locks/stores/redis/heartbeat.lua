-- Restart the TTL of one process's waiters in one shard, and serve their queues.
--
--     KEYS[8], …  the held, queue and waiting keys of each resource
--     ARGV[4]     waiter_ttl, in ms
--     ARGV[5], …  for each resource, these lines: kind, name, and the request id of each waiter
--
-- Returns {now, one string for each resource}. Its lines are the microseconds until the queue must
-- be served again, and the id of each request that is no longer waiting.
--#include prelude.lua

--#include wait_queue.lua
--#include gone_holders.lua
--#include exclusive_holder.lua

local waiter_ends = text(now + tonumber(ARGV[4]) * 1000)

-- Serve the queue, and return when it must be served again.
local function serve()
    -- Fast path for a live exclusive holder, behind which nothing can change.
    local only = redis.call('HVALS', HELD)[1]
    local ends = only and excludes_until(only)
    if ends and ends > now and redis.call('PTTL', QUEUE) > ABANDONED_MS / 2 then return ends end

    local current, count = live_holders()
    local unfinished = serve_queue(current, count)
    set_key_expiry(current)
    return unfinished and now or first_expiry(current) or now + NO_LEASE_MS * 1000
end

local replies = {NOW}
for index = 1, #ARGV - 4 do
    -- The shared functions read these variables.
    HELD, QUEUE, WAITING = KEYS[5 + 3 * index], KEYS[6 + 3 * index], KEYS[7 + 3 * index]
    local lines = string.gmatch(ARGV[4 + index], '[^\n]+')
    KIND = lines()
    NAME = lines()
    local to_wake = ''
    for id in lines do
        local record = redis.call('HGET', WAITING, id)
        if record then
            local from, to = string.match(record, '^%a+\n%a+\n%d+\n%d+\n%d+\n()%d+()')
            redis.call('HSET', WAITING, id,
                string.sub(record, 1, from - 1) .. waiter_ends .. string.sub(record, to))
        else
            to_wake = to_wake .. '\n' .. id
        end
    end
    replies[index + 1] = text(serve() - now) .. to_wake
end
return replies

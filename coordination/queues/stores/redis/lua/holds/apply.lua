-- Publish the messages of a hold. Neither max_length nor a pause can block this.
--
--   KEYS[17], KEYS[18] and ARGV[3] are as in hold.lua
--   KEYS[19…]  the dedup key of each message that has a dedup id, in order
--   ARGV[4]    the dedup window, in milliseconds
--   ARGV[5…]   eight values per message, as in publish.lua
--   Returns    'applied' | 'cancelled' | 'gone'
--#include prelude.lua
local reserved = redis.call('HGET', KEYS[17], OP)
if not reserved then return redis.call('GET', KEYS[18]) or 'gone' end
--#include messages.lua
local q = queue_keys(NAME, 1)
local ids, keyed = {}, 18
for from = 5, #ARGV, 8 do
    local id, first = ARGV[from], nil
    if ARGV[from + 6] == '1' then
        keyed = keyed + 1
        first = redis.call('GET', KEYS[keyed])
        if not first then redis.call('SET', KEYS[keyed], id, 'PX', ARGV[4]) end
    end
    if not first then
        local delay, due, ttl = tonumber(ARGV[from + 2]), ARGV[from + 3], tonumber(ARGV[from + 4])
        if delay > 0 then due = text(now + delay) end
        enqueue(q, id, {
            at = NOW, priority = ARGV[from + 1], group = ARGV[from + 5], due = due, source = '',
            error = '', expires = ttl > 0 and text(now + ttl) or '0', tail = ARGV[from + 7],
        })
        table.insert(ids, id)
    end
end
redis.call('HDEL', KEYS[17], OP)
redis.call('HINCRBY', KEYS[1], 'rooms', -reserved)
-- No expiry: the caller sets one once the branch has recorded the outcome itself.
redis.call('SET', KEYS[18], 'applied')
if #ids > 0 then
    emit(q.config, q.events, 'message.published', NAME, '{"ids":' .. json_ids(ids) .. '}')
    wake(q.waiters, #ids)
end
return 'applied'

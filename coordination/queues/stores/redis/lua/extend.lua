-- Extend the leases of reserved messages.
--
--   ARGV[4]    the lease, in microseconds
--   ARGV[5…]   for each message, its id and the 'attempts\nop' from its receipt
--   Returns    one digit per message: 1 if extended, 0 if the receipt is stale
--#include prelude.lua
redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory: see prelude.lua
local results, leases, ids = {}, {}, {}
local ends = text(now + ARGV[4])
local receipts = {}
for from = 6, #ARGV, 2 do table.insert(receipts, ARGV[from]) end
split_blocks_of_receipts(receipts)
for from = 5, #ARGV, 2 do
    local raw, receipt = redis.call('HGET', KEYS[6], ARGV[from]), ARGV[from + 1] .. '\n'
    if raw and string.sub(raw, 1, #receipt) == receipt then
        table.insert(results, '1')
        table.insert(leases, ends)
        table.insert(leases, ARGV[from])
        table.insert(ids, ARGV[from])
    else
        table.insert(results, '0')
    end
end
if #ids > 0 then
    redis.call('ZADD', KEYS[5], unpack(leases))
    emit(KEYS[1], KEYS[12], 'message.extended', NAME, '{"ids":' .. json_ids(ids) .. ',"until":' .. ends
        .. '}')
end
return table.concat(results)

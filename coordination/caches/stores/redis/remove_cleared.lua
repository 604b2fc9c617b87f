-- Delete values that were written before a clear(), unless they have been written again since.
--
-- KEYS     the values
-- ARGV[i]  the sequence number up to which the shard of KEYS[i] was cleared
--   → the number of deleted values
local removed = 0
for index, key in ipairs(KEYS) do
    local number = string.match(redis.call('GETRANGE', key, 0, 20), '^%d+')
    if number and tonumber(number) <= tonumber(ARGV[index]) then
        removed = removed + redis.call('UNLINK', key)
    end
end
return removed

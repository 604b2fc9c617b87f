-- List the last ids of each priority, and of the suspect, delayed and grouped messages. It does not
-- see into blocks, which hold no dead letters.
--
--   ARGV[4]    the maximum number of ids of each kind
--   Returns    the ids
--#include prelude.lua
local ids = {}

local function collect(key, highest, lowest)
    local members = redis.call('ZREVRANGEBYSCORE', key, highest, lowest, 'LIMIT', 0, ARGV[4])
    for _, member in ipairs(members) do
        ids[#ids + 1] = string.match(member, '^.*%z(.*)$') or member
    end
end

for priority = 0, 9 do
    collect(KEYS[3], '(' .. text(score(priority - 1, 0)), text(score(priority, 0)))
end
collect(KEYS[3], '(0', '-inf')
collect(KEYS[4], '+inf', '-inf')
collect(KEYS[7], '+inf', '-inf')
return ids

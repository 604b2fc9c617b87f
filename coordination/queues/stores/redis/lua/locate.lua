-- List messages by id, without reserving them.
--
--   ARGV[4…]   the ids
--   Returns    1 if the queue has blocks, into which this script does not see, and a text like
--              that of `scan.lua`
--#include prelude.lua
--#include scanned.lua
local lines = {}
for index, record in ipairs(redis.call('HMGET', KEYS[2], unpack(ARGV, 4))) do
    if record then lines[#lines + 1] = scanned(ARGV[index + 3], record) end
end
return {redis.call('EXISTS', KEYS[16]), table.concat(lines, '\n')}

-- Release a key. A key that changes owner too often stays unowned for a growing cooldown, so that a
-- write costs one round trip and does not also wait for the previous owner.
--
-- KEYS[1] owner  see check_owner.lua
-- ARGV[1] node   the releasing node
-- ARGV[2] epoch  of its ownership
-- ARGV[3] milliseconds of ownership after which a transfer does not count as contention
-- ARGV[4] the number of contended transfers that cause no cooldown
-- ARGV[5] the first cooldown in milliseconds, doubled for each further transfer
-- ARGV[6] the longest cooldown in milliseconds
--   → 1, or 0 if the node was not the owner
local record = redis.call('GET', KEYS[1])
if not record then return 0 end
local node, epoch, since, transfers, wanted = string.match(record, '^(%S+) (%d+) (%d+) (%d+) (%d)$')
if node ~= ARGV[1] or epoch ~= ARGV[2] then return 0 end
local clock = redis.call('TIME')
local now, uncontended_ms = clock[1] * 1000 + math.floor(clock[2] / 1000), tonumber(ARGV[3])
if wanted == '0' or now - since >= uncontended_ms then return redis.call('DEL', KEYS[1]) end
local excess = transfers - ARGV[4]
local cooldown = excess < 0 and 0 or math.min(ARGV[5] * 2 ^ excess, tonumber(ARGV[6]))
redis.call('SET', KEYS[1], '- 0 ' .. string.format('%.0f %.0f', now + cooldown, transfers + 1) .. ' 0',
    'PX', string.format('%.0f', cooldown + uncontended_ms))
return 1

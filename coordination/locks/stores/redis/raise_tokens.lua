-- Make every future token of a shard greater than the given one.
--
--     KEYS[1] events   as in prelude.lua
--     ARGV[1] above    a token
--
-- The stream rejects an id that is not greater than its last. That is not an error here, because
-- the tokens are then already high enough.
local packed = table.concat(
    {'lock.tokens_raised', 'lock', '*', ARGV[1], '', '', ARGV[1], '{}'}, '\n')
local added = redis.pcall('XADD', KEYS[1], ARGV[1] .. '-0', 'e', packed)
if added.err and not string.find(added.err, 'equal or smaller', 1, true) then return added end

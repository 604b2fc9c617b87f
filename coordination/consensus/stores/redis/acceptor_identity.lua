-- Update the acceptor's identity, and delete the registers that the update makes obsolete.
--
--   KEYS[1]  the identity hash
--   KEYS[2]  the key prefix of the periods' register hashes
--   KEYS[3]  the set of periods
--   ARGV[1]  operation: initialize, install, floor or wipe
--   ARGV[2]  incarnation
--   ARGV[3]  the view version, or the new floor
--   ARGV[4]  view
--
-- Returns 1, or 0 if nothing was changed.
local operation, number = ARGV[1], tonumber(ARGV[3])
local identity = redis.call('HMGET', KEYS[1], 'incarnation', 'version', 'floor')

local function delete_periods(below)
    for _, period in ipairs(redis.call('SMEMBERS', KEYS[3])) do
        if tonumber(period) < below then
            redis.call('UNLINK', KEYS[2] .. period)
            redis.call('SREM', KEYS[3], period)
        end
    end
end

if operation == 'wipe' then
    delete_periods(math.huge)
    redis.call('DEL', KEYS[1])
    return 1
end
if operation == 'initialize' then
    if identity[1] then return 0 end
    -- Any registers that remain were written before the acceptor lost its identity.
    delete_periods(math.huge)
    redis.call('HSET', KEYS[1], 'incarnation', ARGV[2], 'version', ARGV[3], 'view', ARGV[4],
        'floor', '0')
    return 1
end
if identity[1] ~= ARGV[2] then return 0 end
if operation == 'install' then
    if number <= tonumber(identity[2]) then return 0 end
    redis.call('HSET', KEYS[1], 'version', ARGV[3], 'view', ARGV[4])
    return 1
end
if number > tonumber(identity[3]) then redis.call('HSET', KEYS[1], 'floor', ARGV[3]) end
delete_periods(number)
return 1

-- Find out whether a key that is missing from Redis is in the journal or must be loaded.
--
-- KEYS as in set.lua and append_entry.lua
-- ARGV[1] key
-- ARGV[2] milliseconds for which the load token is valid; '' if the source cannot be read
--   → {number, ttl, payload} from the journal, where ttl is '' for no expiry;
--     {load token} if the value must be loaded from the source; false if there is no value
local number = redis.call('HGET', KEYS[7], ARGV[1])
local entry = number and redis.call('XRANGE', KEYS[6], number, number)[1]
-- The entry was deleted from the journal, so the source has the latest surviving value.
if number and not entry then redis.call('HDEL', KEYS[7], ARGV[1]) end
if entry then
    local fields = entry[2]
    if not fields[6] then return false end
    local seconds, micros, ttl = string.match(fields[4], '^%d+ (%d+) (%d+) %d+ (%d*)')
    if ttl ~= '' then
        local clock = redis.call('TIME')
        ttl = ttl - (clock[1] - seconds) * 1000 - math.floor((clock[2] - micros) / 1000)
    end
    if ARGV[2] == '' then
        -- Without a readable source, an expired or cleared value is gone.
        local cleared = redis.call('GET', KEYS[3])
        if (ttl ~= '' and ttl <= 0) or (cleared and tonumber(number) <= tonumber(cleared)) then
            return false
        end
    end
    return {number, ttl == '' and '' or string.format('%.0f', ttl), fields[6]}
end
if ARGV[2] == '' then return false end
local load_token = redis.call('GET', KEYS[8])
if not load_token then
    -- Every later write changes the shard's number, so an old token never equals a new one.
    load_token = redis.call('GET', KEYS[2]) or '0'
    redis.call('SET', KEYS[8], load_token, 'PX', ARGV[2])
end
redis.call('DEL', KEYS[10])   -- a caller that finds no row may create one
return {load_token}

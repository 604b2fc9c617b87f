-- Fragment: read the value and its number. `stored` is false if it is missing or was cleared.
local stored, stored_number = redis.call('GET', KEYS[1]), nil
if stored then
    stored_number = tonumber(string.match(stored, '^%d+'))
    local cleared = redis.call('GET', KEYS[3])
    if cleared and stored_number <= tonumber(cleared) then stored = false end
end

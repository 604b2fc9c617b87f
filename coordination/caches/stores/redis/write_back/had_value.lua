-- Fragment: `had_value()` returns whether a caller may just have read a value of this key. The key
-- then has a row, or an earlier change that creates one.
--
-- KEYS and ARGV[6] as in set.lua and append_entry.lua
local function had_value()
    local cleared = tonumber(redis.call('GET', KEYS[3]) or 0)
    local function is_current(key)
        local header = redis.pcall('GETRANGE', key, 0, 20)   -- a write replaces a damaged value
        return type(header) == 'string' and tonumber(string.match(header, '^%d+') or 0) > cleared
    end
    if is_current(KEYS[1]) then return true end
    local unflushed = redis.call('HGET', KEYS[7], ARGV[6])
    local entry = unflushed and redis.call('XRANGE', KEYS[6], unflushed, unflushed)[1]
    if entry then return entry[2][6] ~= nil end
    return is_current(KEYS[10])
end

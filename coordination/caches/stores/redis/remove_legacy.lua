-- Delete entries that django-redis left, but not the keys of cache.lock(), which are named alike.
--
-- KEYS  the entries
--   → the number of deleted entries

-- A token is a short word. Of the bundled formats, only numbers and JSON's constants are too.
local function is_token(key)
    if redis.call('STRLEN', key) > 256 then return false end
    local text = redis.call('GET', key)
    if #text == 32 and string.match(text, '^%x+$') then return true end
    return string.match(text, '^%w[%w%p]*$') and not tonumber(text)
        and text ~= 'true' and text ~= 'false' and text ~= 'null'
end

local removed = 0
for _, key in ipairs(KEYS) do
    if redis.call('TYPE', key).ok == 'string' and not is_token(key) then
        removed = removed + redis.call('UNLINK', key)
    end
end
return removed

-- Fragment: `changed_fields()` returns the names of the fields that a set() writes to its row, or
-- nil for all. These are the fields that differ from the value that the caller read, and those that
-- other callers have changed since, because this value replaces theirs.
--
-- KEYS[11] fields  hash  field name → the number of the last set() that changed it
-- `names` are separated by spaces. `base` is the number of the value that was read, or '' for none.
local function changed_fields(names, base, remember_ms)
    local changed = {}
    for name in string.gmatch(names, '%S+') do changed[name] = true end
    if base ~= '' then
        local history = redis.call('HGETALL', KEYS[11])
        for index = 1, #history, 2 do
            if tonumber(history[index + 1]) > tonumber(base) then changed[history[index]] = true end
        end
    end
    local all = {}
    for name in pairs(changed) do
        all[#all + 1] = name
        redis.call('HSET', KEYS[11], name, number)
    end
    redis.call('PEXPIRE', KEYS[11], remember_ms)
    return base ~= '' and table.concat(all, ' ') or nil
end

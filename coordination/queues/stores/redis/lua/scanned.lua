-- Formats messages for the scripts that list them without their bodies.

local any_in_flight = redis.call('EXISTS', KEYS[5]) == 1

-- Return a text with a line for each field of a `ScannedMessage`.
local function scanned(id, record)
    local seq, at, source_and_error =
        string.match(record, '^(%d+)\n(%d+)\n%d\n[^\n]*\n%d+\n%d+\n([^\n]*\n[^\n]*)')
    local lease = any_in_flight and redis.call('ZSCORE', KEYS[5], id) or ''
    return table.concat({seq, id, lease, at, source_and_error}, '\n')
end

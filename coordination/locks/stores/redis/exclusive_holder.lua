-- Return until when a holder's record certainly excludes everyone, or nil if it is not exclusive.
local function excludes_until(packed)
    local ends, channel = string.match(packed,
        '^%a+\nexclusive\n%d+\n%d+\n%d+\n(%d+)\n%d+\n%d*\n%d+\n([^\n]*)')
    return ends and math.min(ends, string.match(channel, '^(%d+) ') or ends)
end

-- Find the result of the first attempt of a call that has no op id. Only its event records it. The
-- caller then stores the result, because the first attempt may still be in flight.
--
-- The search goes back 20 s by the entries' timestamps. The clock may have jumped forward between
-- the two attempts, so the longest pause between two changes is not counted. Two jumps are not
-- covered.
--
-- Returns 'unknown …' if the stream was trimmed within that time, so that the event may be gone.
local function find_first_attempt(signature)
    local clock = redis.call('TIME')
    local now, before, later, longest = clock[1] * 1000000 + clock[2], '+', nil, 0
    while true do
        local entries = redis.call('XREVRANGE', KEYS[3], before, '-', 'COUNT', '500')
        for _, entry in ipairs(entries) do
            local packed = entry[2][2]
            if string.find(packed, '\n' .. ARGV[3] .. '\n', 1, true) then
                local version, after =
                    string.match(packed, '\n(%d+)\n{[^\n]*"before":%-?%d+,"after":(%-?%d+)}$')
                return 'done ' .. after .. ' ' .. version .. ' ' .. signature
            end
            local at = tonumber(string.match(entry[1], '^%d+'))
            longest = math.max(longest, (later or now) - at)
            if now - at - longest > 20000000 then return nil end
            later = at
        end
        if #entries < 500 then
            -- A change never trims the stream below this length, and the observer leaves the last 20 s.
            return redis.call('XLEN', KEYS[3]) >= 10000 and 'unknown 0 0 ' .. signature or nil
        end
        before = '(' .. entries[#entries][1]
    end
end

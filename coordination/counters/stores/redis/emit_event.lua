-- Emit the change as an event of the kind KIND. Its id is the time in microseconds, or the last id
-- plus one, because a stream only accepts increasing ids. The entry is a single field, since many
-- fields take the server twice as long. This is inlined because defining a function costs a
-- microsecond. NOTE goes before the values in the JSON object.
local clock = redis.call('TIME')
local now = clock[1] .. string.sub('000000', #clock[2] + 1) .. clock[2]
--#include $next_id
local packed = KIND .. '\ncounter\n' .. ARGV[1] .. '\n' .. now .. '\n' .. ARGV[2] .. '\n'
    .. ARGV[3] .. '\n' .. version .. '\n{' .. NOTE .. '"before":' .. before .. ',"after":' .. after .. '}'
local added = redis.pcall('XADD', KEYS[3], now .. '-0', 'e', packed)
if added.err then
    -- If the cause was not the id, the second XADD raises the error again.
    local info = redis.pcall('XINFO', 'STREAM', KEYS[3])
    for index = 1, #info, 2 do
        if info[index] == 'last-generated-id' then
            now = string.format('%.0f', string.match(info[index + 1], '^%d+') + 1)
        end
    end
    redis.call('XADD', KEYS[3], now .. '-0', 'e', packed)
end
-- Trimming on one call in a hundred is enough, and cheaper than on every call.
if string.sub(now, -2) == '00' then redis.pcall('XTRIM', KEYS[3], 'MAXLEN', '~', '10000') end

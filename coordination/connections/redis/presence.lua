-- Return the id that the server gets at each start, or nil if the account may not read it.
local function run_id()
    local info = redis.pcall('INFO', 'server')
    return type(info) == 'string' and string.match(info, 'run_id:(%x+)') or nil
end

-- Return whether a process has its idle subscription here, or nil if the account may not ask.
local function is_subscribed(channel)
    local count = redis.pcall('PUBSUB', 'NUMSUB', channel .. ':alive')[2]
    return count and count > 0
end

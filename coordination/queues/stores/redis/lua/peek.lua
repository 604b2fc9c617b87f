-- Read the first messages in a state without reserving them.
--
--   ARGV[4]    'ready', 'delayed' or 'in_flight'
--   ARGV[5]    the maximum number of messages
--   Returns    for each message: its id, its score, its entry in `taken`, and its record
--#include prelude.lua
--#include messages.lua
local reply = {}

local function collect(key, limit, id_of)
    local found = redis.call('ZRANGE', key, 0, limit - 1, 'WITHSCORES')
    for index = 1, #found, 2 do
        local id = id_of(found[index])
        table.insert(reply, id)
        table.insert(reply, found[index + 1])
        table.insert(reply, redis.call('HGET', KEYS[6], id) or '')
        table.insert(reply, redis.call('HGET', KEYS[2], id) or '')
    end
    return limit - #found / 2
end

local function itself(id) return id end
local function of_group(member) return string.match(member, '^[^%z]*%z[^%z]*%z(.*)$') end

local limit = tonumber(ARGV[5])
if ARGV[4] == 'in_flight' then
    for _, id in ipairs(redis.call('ZRANGE', KEYS[5], 0, limit - 1)) do
        if string.byte(id) == 0 then split_reserved_blocks(string.sub(id, 2)) end
    end
end
if ARGV[4] == 'ready' then split_front(queue_keys(NAME, 1), limit, math.huge) end
if ARGV[4] == 'delayed' then
    collect(KEYS[4], limit, itself)
elseif ARGV[4] == 'in_flight' then
    collect(KEYS[5], limit, itself)
else
    local left = collect(KEYS[3], limit, itself)
    if left > 0 then collect(KEYS[7], left, of_group) end
end
return reply

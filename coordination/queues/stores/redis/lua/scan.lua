-- Read one page of the messages up to a sequence number, without reserving them.
--
--   ARGV[4]    the last sequence number to include
--   ARGV[5]    the previous page's cursor, or '' for the first page
--   ARGV[6]    the page size, as a hint
--   ARGV[7]    '1' to include headers and bodies
--   Returns    the next cursor ('0' after the last page), then for each message: its sequence
--              number, its state, and the four values that `peek.lua` returns
--
-- HSCAN returns every message that stays in the queue, whichever states it passes through. It does
-- not see into blocks, so the first pages only split those.
--#include messages.lua

local last, cursor = tonumber(ARGV[4]), ARGV[5]

local function is_included(head)
    return head and tonumber(string.match(head, '^%d+')) <= last
end

if cursor == '' then
    local before = redis.call('HLEN', KEYS[2])
    local function is_page_full() return redis.call('HLEN', KEYS[2]) - before >= BATCH_MAX end
    while is_included(redis.call('LINDEX', KEYS[14], 0)) do
        if is_page_full() then return {''} end
        split_ready_block(redis.call('LPOP', KEYS[14]))
    end
    for _, op in ipairs(redis.call('HKEYS', KEYS[15])) do
        if is_page_full() then return {''} end
        if is_included(redis.call('HGET', KEYS[15], op)) then split_reserved_blocks(op) end
    end
    cursor = '0'
end

local next_cursor, page = unpack(redis.call('HSCAN', KEYS[2], cursor, 'COUNT', ARGV[6]))
local reply = {next_cursor}
for index = 1, #page, 2 do
    local id, m = page[index], decode_message(page[index + 1])
    if tonumber(m.seq) <= last then
        local lease, due = redis.call('ZSCORE', KEYS[5], id), redis.call('ZSCORE', KEYS[4], id)
        if ARGV[7] ~= '1' then m.tail = '{}\nnull' end
        table.insert(reply, m.seq)
        table.insert(reply, lease and 'in_flight' or due and 'delayed' or 'ready')
        table.insert(reply, id)
        table.insert(reply, lease or due or '0')
        table.insert(reply, redis.call('HGET', KEYS[6], id) or '')
        table.insert(reply, encode_message(m))
    end
end
return reply

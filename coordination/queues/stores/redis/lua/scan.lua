-- List one page of the messages up to a sequence number, without reserving them.
--
--   ARGV[4]    the last sequence number to include
--   ARGV[5]    the previous page's cursor, or '' for the first page
--   ARGV[6]    the page size, as a hint
--   ARGV[7]    the sequence number after which to start
--   Returns    the next cursor ('0' after the last page), and a text with a line for each field of
--              each `ScannedMessage`
--
-- HSCAN returns every message that stays in the queue, whichever states it passes through. It does
-- not see into blocks, so the first pages only split those.
--#include prelude.lua
--#include messages.lua
--#include scanned.lua

local last, cursor = tonumber(ARGV[4]), ARGV[5]

local function is_included(head)
    return head and tonumber(string.match(head, '^%d+')) <= last
end

if cursor == '' then
    local before = redis.call('HLEN', KEYS[2])
    local function is_page_full() return redis.call('HLEN', KEYS[2]) - before >= BATCH_MAX end
    while is_included(redis.call('LINDEX', KEYS[14], 0)) do
        if is_page_full() then return {'', ''} end
        split_ready_block(redis.call('LPOP', KEYS[14]))
    end
    for _, op in ipairs(redis.call('HKEYS', KEYS[15])) do
        if is_page_full() then return {'', ''} end
        if is_included(redis.call('HGET', KEYS[15], op)) then split_reserved_blocks(op) end
    end
    cursor = '0'
end

local next_cursor, page = unpack(redis.call('HSCAN', KEYS[2], cursor, 'COUNT', ARGV[6]))
local lines, after = {}, tonumber(ARGV[7])
for index = 1, #page, 2 do
    local id, record = page[index], page[index + 1]
    local seq = tonumber(string.match(record, '^%d+'))
    if seq > after and seq <= last then lines[#lines + 1] = scanned(id, record) end
end
return {next_cursor, table.concat(lines, '\n')}

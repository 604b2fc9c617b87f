-- The script of every queue operation includes this file first.
--
--   KEYS[1]  config    hash    d: declaration, s: last sequence number, v: number of events,
--                              pp / pc: 1 while publishing / consuming is paused,
--                              rooms: capacity reserved by transactions, and the totals
--   KEYS[2]  messages  hash    id → the message, encoded by `encode_message`
--   KEYS[3]  ready     zset    ids by priority and sequence number; suspects score below 0, and
--                              `due_messages.lua` adds fractions
--   KEYS[4]  delayed   zset    ids by due time
--   KEYS[5]  inflight  zset    ids by lease expiry
--   KEYS[6]  taken     hash    id → attempts, op of the reserving call or '', suspect, last error
--   KEYS[7]  grouped   zset    group, sequence number and id of messages waiting for their group
--   KEYS[8]  busy      hash    group → id of the message that the rest of the group waits for
--   KEYS[9]  expiring  zset    ids that are not in flight, by expiry time
--   KEYS[10] waiters   zset    'channel op' of each waiting consumer, by the entry's expiry
--   KEYS[11] answer    string  the saved result of this op id, unless it is stored compactly: see
--                              `saved_result.lua`
--   KEYS[12] events    stream  one entry per change, covering one or more messages
--   KEYS[13] names     set     the queues of this shard
--   KEYS[14] fifo      list    heads of ready blocks, until `split_ready_block` splits them
--   KEYS[15] held      hash    op → heads of blocks in flight, one per line. They appear in
--                              `inflight` as '\0' .. op, until `split_reserved_blocks` splits them
--   KEYS[16] blocks    hash    sequence number of a block's first message → the block's lines
--
-- A block holds messages that were published together with no options but headers. Its head is
-- 'first sequence number, time, count, ids', and its lines are each message's id, headers and body.
-- A block is split when one of its messages is needed individually, which costs the server ten
-- times as much per message. The config fields `fifo` and `held` count the messages in blocks.
--
--   ARGV[1]  queue name
--   ARGV[2]  the calling node, for the event
--   ARGV[3]  op id
--
-- When the server is at `maxmemory`, Redis rejects a script whose first write needs memory. Scripts
-- that must keep working, so that a full queue can be drained, therefore start with a write that
-- needs none: they remove the waiter '', which never exists.
--
-- Times are microseconds of the server's clock. They are below 2^53, so Lua numbers hold them
-- exactly. Always convert them with `text`, because `..` would round them.
--#key_types 1 hash hash zset zset zset hash zset hash zset zset - - set list hash hash

local NAME, NODE, OP = ARGV[1], ARGV[2], ARGV[3]
local STREAM_LENGTH = '20000'

local function text(number)
    return string.format('%.0f', number)
end

local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]
local NOW = clock[1] .. string.sub('000000', #clock[2] + 1) .. clock[2]

-- Record an event. It is a single field, because an entry with many fields takes twice as long. The
-- version counts this queue's events without gaps. `data` is JSON, so it contains no newline.
-- A failed event does not fail the change: the observer reports the gap.
local function emit(config, events, what, name, data)
    local version = redis.call('HINCRBY', config, 'v', 1)
    redis.pcall('XADD', events, 'MAXLEN', '~', STREAM_LENGTH, '*', 'e', what .. '\n' .. name .. '\n'
        .. NOW .. '\n' .. NODE .. '\n' .. OP .. '\n' .. version .. '\n' .. data)
end

local function json_ids(ids)
    return '["' .. table.concat(ids, '","') .. '"]'
end

-- Return a message's score in `ready`. Doubles are exact up to 2^53, which leaves room for 10^12
-- messages in each of ten priorities.
local function score(priority, seq)
    return (9 - priority) * 1e12 + seq
end

local HEAD = '^(%d+) (%d+) (%d+) ([^\n]*)'

-- Parse block heads, one per line. Return the message count, the ids as the inside of a JSON list,
-- and each block's first sequence number.
local function parse_heads(heads)
    local number, ids, seqs = 0, {}, {}
    for head in string.gmatch(heads, '[^\n]+') do
        local seq, _, size, id_list = string.match(head, HEAD)
        number = number + size
        ids[#ids + 1], seqs[#seqs + 1] = id_list, seq
    end
    return number, table.concat(ids, ','), seqs
end

-- Give each message of these blocks its own record, in the format of `encode_message`, and call
-- `visit(id, seq)` for it. Return the number of messages.
local function split_blocks(heads, visit)
    local records = {}
    for head in string.gmatch(heads, '[^\n]+') do
        local seq, at = string.match(head, HEAD)
        local lines, index = redis.call('HGET', KEYS[16], seq), 0
        for id, tail in string.gmatch(lines, '([^\n]*)\n([^\n]*\n[^\n]*)\n') do
            table.insert(records, id)
            table.insert(records, (seq + index) .. '\n' .. at .. '\n0\n\n0\n0\n\n\n' .. tail)
            visit(id, seq + index)
            index = index + 1
        end
        redis.call('HDEL', KEYS[16], seq)
    end
    redis.call('HSET', KEYS[2], unpack(records))
    return #records / 2
end

-- Split a block whose head was popped from `fifo` into individual ready messages.
local function split_ready_block(head)
    local places = {}
    local number = split_blocks(head, function(id, seq)
        table.insert(places, score(0, seq))
        table.insert(places, id)
    end)
    redis.call('ZADD', KEYS[3], unpack(places))
    redis.call('HINCRBY', KEYS[1], 'fifo', -number)
end

-- Split the blocks that `op` reserved into individual in-flight messages.
local function split_reserved_blocks(op)
    local heads = redis.call('HGET', KEYS[15], op)
    if not heads then return end
    local ends, leases, attempt_entries = redis.call('ZSCORE', KEYS[5], '\0' .. op), {}, {}
    local number = split_blocks(heads, function(id)
        table.insert(leases, ends)
        table.insert(leases, id)
        table.insert(attempt_entries, id)
        table.insert(attempt_entries, '1\n' .. op .. '\n0\n')
    end)
    redis.call('ZADD', KEYS[5], unpack(leases))
    redis.call('HSET', KEYS[6], unpack(attempt_entries))
    redis.call('ZREM', KEYS[5], '\0' .. op)
    redis.call('HDEL', KEYS[15], op)
    redis.call('HINCRBY', KEYS[1], 'held', -number)
end

-- Split the blocks that these receipts refer to. Only a first attempt can be in a block.
local function split_blocks_of_receipts(receipts)
    if redis.call('EXISTS', KEYS[15]) == 0 then return end
    local seen = {}
    for _, receipt in ipairs(receipts) do
        local op = string.match(receipt, '^1\n(.*)$')
        if op and not seen[op] then
            seen[op] = true
            split_reserved_blocks(op)
        end
    end
end

-- Notify up to `count` waiters. A waiter that has expired or is no longer subscribed does not
-- count, so the next one is notified instead.
local function wake(waiters, count)
    while count > 0 do
        local popped = redis.call('ZPOPMIN', waiters, count)
        if #popped == 0 then return end
        for index = 1, #popped, 2 do
            local channel, op = string.match(popped[index], '^(.*) (.*)$')
            if tonumber(popped[index + 1]) > now and redis.call('PUBLISH', channel, op) > 0 then
                count = count - 1
            end
        end
    end
end

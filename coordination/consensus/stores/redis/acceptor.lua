-- Handle a batch of Paxos requests at one acceptor. Each request is for one register.
--
--   KEYS[1]   hash  the acceptor's identity: incarnation, version, view, floor
--   KEYS[2]   set   the periods that have a register hash
--   KEYS[3…]  hash  for each request, its period's hash: register key → acceptor state
--   ARGV[1]   the expected incarnation
--   ARGV[2]   the expected view version
--   ARGV[3…]  for each request: operation (prepare, accept, or look to read), period, key,
--             ballot (29 characters), value
--
-- Returns {{"unseated", incarnation}} if the incarnation differs, or {{"outdated", version}} if the
-- view differs. Otherwise returns one of these for each request: {"forgotten", floor}, {"promised",
-- accepted}, {"agreed"}, {"refused", promised} or {"seen", accepted}.
--
-- The state is the promised ballot, followed by the accepted ballot and value, if any. Ballots have
-- a fixed length and are compared as strings, because a Lua number would lose digits.
local identity = redis.call('HMGET', KEYS[1], 'incarnation', 'version', 'floor')
if identity[1] ~= ARGV[1] then return {{'unseated', identity[1] or ''}} end
if identity[2] ~= ARGV[2] then return {{'outdated', identity[2]}} end
local floor, BALLOT_LENGTH = tonumber(identity[3]), 29

local function handle(registers, operation, period, key, ballot, value)
    if tonumber(period) < floor then return {'forgotten', identity[3]} end
    local state = redis.call('HGET', registers, key)
    local promised = state and string.sub(state, 1, BALLOT_LENGTH) or ''
    local accepted = state and string.sub(state, BALLOT_LENGTH + 1) or ''
    if operation == 'look' then return {'seen', accepted} end
    if ballot < promised then return {'refused', promised} end
    if not state then redis.call('SADD', KEYS[2], period) end
    if operation == 'prepare' then
        redis.call('HSET', registers, key, ballot .. accepted)
        return {'promised', accepted}
    end
    redis.call('HSET', registers, key, ballot .. ballot .. value)
    return {'agreed'}
end

local replies = {}
for index = 3, #KEYS do
    local offset = 3 + (index - 3) * 5
    replies[#replies + 1] = handle(KEYS[index], unpack(ARGV, offset, offset + 4))
end
return replies

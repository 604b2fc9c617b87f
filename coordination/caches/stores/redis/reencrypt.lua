-- Replace a payload with an equal one under another key. The version and expiry stay, and nothing is
-- published or journaled, because the value does not change.
--
-- KEYS[1] value  as in set.lua
-- ARGV[1] the payload that was read
-- ARGV[2] the new payload
--   → the payload that is stored now, or false if there is none
local stored = redis.call('GET', KEYS[1])
if not stored then return false end
local head_length = string.find(stored, '\n', 1, true)
local payload = string.sub(stored, head_length + 1)
if payload ~= ARGV[1] then return payload end
redis.call('SET', KEYS[1], string.sub(stored, 1, head_length) .. ARGV[2], 'KEEPTTL')
return ARGV[2]

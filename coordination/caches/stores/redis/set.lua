-- Write a value and publish the change.
--
-- KEYS[1] value    string  "number seconds microseconds⏎payload"
-- KEYS[2] number   string  the shard's latest sequence number
-- KEYS[3] cleared  string  the sequence number of the shard's last clear()
-- KEYS[4] lease    see acquire_lease.lua. It is deleted, so that a running computation cannot store
--                  its older result, even after this value has expired
-- ARGV[1] payload
-- ARGV[2] ttl      milliseconds; '' for no expiry
-- ARGV[3] channel  for notifications
-- ARGV[4] prefix   of the notification, up to the version; see core/pubsub_messages.py
-- ARGV[5] only_if  '' (always), 'absent', 'present', or the number that the value must still have
-- ARGV[6] key      as it appears in the notification
--   → "number seconds microseconds", or false if the condition did not hold
--
-- Only a write-back cache fills `$journal`. Its arguments are the value and the TTL to journal,
-- and from ARGV[8] on, those of write_back/changed_fields.lua.
if ARGV[5] ~= '' then
--#include current_value.lua
    if ARGV[5] == 'absent' then
        if stored then return false end
    elseif not stored or ARGV[5] ~= 'present' and stored_number ~= tonumber(ARGV[5]) then
        return false
    end
end
--#include next_version.lua
--#include $journal ARGV[1], ARGV[2], ARGV[8], ARGV[9], ARGV[10]
local value = head .. '\n' .. ARGV[1]
if ARGV[2] == '' then
    redis.call('SET', KEYS[1], value)
else
    redis.call('SET', KEYS[1], value, 'PX', ARGV[2])
end
redis.call('DEL', KEYS[4])
-- The notification includes the value if its first letter is 'u' (117).
redis.call('PUBLISH', ARGV[3], ARGV[4] .. head .. '\n' .. ARGV[6]
    .. (string.byte(ARGV[4]) == 117 and ARGV[1] or ''))
return head

-- Fragment: name the hash that records when keys last changed. KEYS[2] is as in set.lua.
--
-- Its values are microseconds on the Redis clock. Keys share 4,096 fields, and any key may have
-- changed until the time in the field 'all': that of the last clear(), or of the hash's creation.
-- A missing hash proves nothing, because Redis may have evicted it.
local CHANGES = string.match(KEYS[2], '^(.*:)number:') .. 'changed'
local function field_of(key) return string.sub(redis.sha1hex(key), 1, 3) end
local function micros(clock) return clock[1] .. string.sub('00000' .. clock[2], -6) end

-- Fragment: keep reads from finding the key's unflushed change, which stays in the journal.
--
-- KEYS[7] and ARGV[6] as in append_entry.lua
redis.call('HDEL', KEYS[7], ARGV[6])

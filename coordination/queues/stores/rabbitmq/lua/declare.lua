-- Save a queue's declaration unless it has one, and return the declaration in effect.
--
--   KEYS[1]    the declaration's key
--   ARGV[1]    the declaration, as JSON
--   ARGV[2]    '1' to replace an existing declaration
if ARGV[2] == '1' then redis.call('SET', KEYS[1], ARGV[1]) end
redis.call('SET', KEYS[1], ARGV[1], 'NX')
return redis.call('GET', KEYS[1])

-- Delete a time window's counts.
--
--     KEYS[1] window  hash    slot → the amount counted in it
--     KEYS[2] marker  string  set by this call, so that its retry spares later hits
--     ARGV[1] ttl     how long to keep the marker, in milliseconds
if redis.call('SET', KEYS[2], '1', 'NX', 'PX', ARGV[1]) then redis.call('DEL', KEYS[1]) end
return 1

-- Fragment: reject the change with -1 if the shard's journal has reached `capacity`.
if redis.call('XLEN', KEYS[6]) >= capacity then return -1 end

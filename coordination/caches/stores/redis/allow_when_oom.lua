-- Fragment: a write that changes nothing. After one write, Redis allows the rest when out of memory.
redis.call('PERSIST', KEYS[2])

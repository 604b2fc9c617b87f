-- Set whether publishing and consuming are paused.
--
--   ARGV[4]    '1' to pause publishing, '0' to allow it
--   ARGV[5]    the same for consuming
--   ARGV[6]    actor and reason as JSON, for the event
--   Returns    'undeclared' | 'ok'
--#include prelude.lua
if redis.call('HEXISTS', KEYS[1], 'd') == 0 then return 'undeclared' end
redis.call('ZREM', KEYS[10], '')   -- allows writes at maxmemory: see prelude.lua
redis.call('HSET', KEYS[1], 'pp', ARGV[4], 'pc', ARGV[5])
emit(KEYS[1], KEYS[12], 'queue.paused', NAME, '{"publishing":' .. ARGV[4] .. ',"consuming":'
    .. ARGV[5] .. ',"said":' .. ARGV[6] .. '}')
if ARGV[5] == '0' then wake(KEYS[10], redis.call('ZCARD', KEYS[10])) end
return 'ok'

-- Fragment: number this change. `head` is the version, "number seconds microseconds". A shard that
-- has lost its counter continues from the clock, so that no number is reused.
-- A write-back cache checks its capacity first, so that a rejected change uses up no number.
--#include $check_capacity
local clock = redis.call('TIME')
if redis.call('INCR', KEYS[2]) == 1 then
    redis.call('SET', KEYS[2], string.format('%.0f', clock[1] * 1000000 + clock[2]))
end
-- Reading the number back is faster than formatting it in Lua.
local number = redis.call('GET', KEYS[2])
local head = number .. ' ' .. clock[1] .. ' ' .. clock[2]
--#include change_times.lua
if redis.call('HSET', CHANGES, field_of(ARGV[6]), micros(clock)) == 1 then
    redis.call('HSETNX', CHANGES, 'all', micros(clock))
end

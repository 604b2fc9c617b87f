-- List a page of one shard's expired tombstones. tombstones.lua describes the arguments.
local TOMBSTONES = KEYS[1]
--#include tombstones.lua
return expired_tombstones(ARGV[1], ARGV[2], ARGV[3])

-- Remove one deleted counter. tombstones.lua describes the arguments.
local TOMBSTONES = KEYS[1]
--#include tombstones.lua
return remove_tombstone(ARGV[1], ARGV[2])

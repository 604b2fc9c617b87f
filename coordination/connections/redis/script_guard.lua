-- The frame around every script that writes. script_guard.py explains it and fills in the two gaps.
-- Each function and captured variable costs every call an allocation, so there are few of them.
local guard_passed, has_written = false, false

-- Run a write with `call`, which is redis.call or redis.pcall. Without `call`, run a notification.
local function guarded(call, ...)
    if not call then return tonumber(redis.pcall(...)) or 0 end
    if not guard_passed then
        local function deny(command)
            error('NOPERM the account may not run ' .. command .. ', which this operation needs. '
                .. 'Allow it: ACL SETUSER NAME +' .. command, 0)
        end
        local function expect(key, wanted)
            local found = key and redis.pcall('TYPE', key).ok
            if found and found ~= 'none' and found ~= wanted then
                error('WRONGTYPE ' .. key .. ' must be a ' .. wanted .. ', but is a ' .. found
                    .. '. Another program wrote it. Rename or delete it.', 0)
            end
        end
--#include $checks
        guard_passed = true
    end
    local reply = call(...)
    has_written = has_written or type(reply) ~= 'table' or not reply.err
    return reply
end

local succeeded, reply = pcall(function()
--#include $body
end)
if succeeded and type(reply) ~= 'table' then return reply end
local failure = type(reply) == 'table' and reply.err or not succeeded and tostring(reply)
if not failure then return reply end
return {err = (has_written and 'MIDWAY ' or '') .. failure}

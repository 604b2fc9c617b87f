"""Makes a Lua script check before it writes, and report whether it failed after a write.

Redis does not roll a failed script back. `guarded` therefore rewrites every script, so that:

- before its first write, it checks that the account may run each command in a `redis.call`. Redis
  6.2 cannot be asked. A step that may fail without harm uses `redis.pcall`;
- an error after a write has the code `MIDWAY`, which becomes OutcomeUnknown;
- a PUBLISH that fails returns 0. Notifications can be lost anyway, so every receiver also polls.

Running out of memory needs no check, because Redis rejects only a script's first write for that.

A script can add two kinds of lines:

    --#key_types 1 hash - zset    also check the types of KEYS[1] and KEYS[3]
    --#only_calls HSET SET        on a fast path: from here on, only these commands can fail after
                                  the first write, so skip the other checks

In a cluster, `with_absent_key` keeps a script from running while its slot migrates.

A node starts a script if it has all the declared keys. The source then rejects a command on any
missing key, even one that the script has just deleted, and the target sees an undeclared key as
missing until it arrives. So each call declares one more key, which never exists. Both nodes reply
ASK or TRYAGAIN without running the script, and the router resends it until the slot has moved.
"""

import re
from collections.abc import Sequence
from functools import lru_cache

from coordination.connections.redis.commands import ARGUMENT_COUNTS, Argument, is_write
from coordination.connections.redis.lua import SHARED_LUA
from coordination.connections.redis.slots import hash_tag_of

_CALL = re.compile(r"""redis\.(p?call)\((?:\s*['"](\w+)['"])?""")
_KEY_TYPES = re.compile(r"--#key_types (\d+) (.+)")
_ONLY_CALLS = re.compile(r"--#only_calls (.+)")
_DECLARE_MAY = "local may = KEYS[1] and redis.acl_check_cmd"
_ABSENT = ":concord-absent-key"
HIDE_ABSENT_KEY = (
    f"if KEYS[2] and KEYS[#KEYS] == KEYS[1] .. '{_ABSENT}' then KEYS[#KEYS] = nil end "
)
"""The start of every script, so that its body sees only the caller's keys."""


@lru_cache(maxsize=256)
def guarded(source: str) -> str:
    """Return the Lua script `source` inside script_guard.lua, or unchanged if it only reads."""
    body = _CALL.sub(_guarded_call, source)
    if body == source:
        return source
    required = {name.upper() for function, name in _CALL.findall(source) if function == "call"}
    checks = [_DECLARE_MAY]
    checks += [
        f"if may and not {_permission(name)} then deny('{name}') end"
        for name in sorted(required & ARGUMENT_COUNTS.keys())
    ]
    checks += [
        f"expect(KEYS[{index}], '{key_type}')"
        for first, key_types in _KEY_TYPES.findall(source)
        for index, key_type in enumerate(key_types.split(), int(first))
        if key_type != "-"
    ]
    body = _ONLY_CALLS.sub(_short_check, body)
    return SHARED_LUA.source("script_guard", checks="\n".join(checks), body=body)


def with_absent_key(keys: Sequence[Argument]) -> Sequence[Argument]:
    """Return `keys` and a key of their slot that never exists.

    Only a hash tag puts a second key in the same slot. All of Concord's state has one.
    """
    if not keys:
        return keys
    first = keys[0] if isinstance(keys[0], bytes) else str(keys[0]).encode()
    return (*keys, first + _ABSENT.encode()) if hash_tag_of(first) else keys


def _guarded_call(call: re.Match[str]) -> str:
    function, name = call[1], (call[2] or "").upper()
    command = call[0].partition("(")[2]
    if name == "PUBLISH":
        return f"guarded(nil, {command}"
    return f"guarded(redis.{function}, {command}" if is_write(name) else call[0]


def _short_check(line: re.Match[str]) -> str:
    permissions = " and ".join(map(_permission, line[1].split()))
    return f"do {_DECLARE_MAY} guard_passed = not may or {permissions} end"


def _permission(name: str) -> str:
    return f"may('{name}'{', KEYS[1]' * ARGUMENT_COUNTS[name]})"

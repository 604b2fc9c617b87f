"""Assembles the queue Lua scripts from their files."""

import re
from functools import cache
from pathlib import Path

from coordination.connections.redis.op_id_results import with_op_id_results

_HERE = Path(__file__).parent / "lua"
SCRIPT_NAMES = (
    *(
        "declare",
        "publish",
        "reserve",
        "cancel_wait",
        "settle",
        "extend",
        "dead_letter",
        "peek",
        "move",
    ),
    *("purge", "pick_message", "pause", "stats", "scan", "read"),
)


@cache
def script_source(name: str) -> str:
    """Return the Lua source of the queue script `name`, with the shared code added.

    `prelude.lua` is prepended, and each `--#include` line is replaced by the file that it names.
    """
    script = re.sub(r"--#include (\S+)\n", lambda line: _read(line[1]), _read(f"{name}.lua"))
    return _read("prelude.lua") + with_op_id_results(script)


def _read(file: str) -> str:
    return (_HERE / file).read_text()

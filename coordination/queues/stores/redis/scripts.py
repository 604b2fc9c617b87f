"""Assembles the queue Lua scripts from their files."""

from functools import cache
from pathlib import Path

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
    *("purge", "pick_message", "pause", "stats", "scan"),
)


@cache
def script_source(name: str) -> str:
    """Return the Lua source of the queue script `name`, with the shared code added.

    `prelude.lua` is prepended, and `messages.lua` replaces the script's `--#include` line.
    """
    script, included = (_HERE / f"{name}.lua").read_text(), (_HERE / "messages.lua").read_text()
    return (_HERE / "prelude.lua").read_text() + script.replace(
        "--#include messages.lua\n", included
    )

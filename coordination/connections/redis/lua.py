"""Assembles Lua scripts from their files, because a script in Redis cannot load another.

A script includes other code with a line of its own:

    --#include messages.lua      a file of the `LuaFolder`, or else a shared one beside this module
    --#include $change           the code passed as `source(..., change=code)`, or else nothing
    --#include $journal a, b     the same, with "a, b" in place of `$arguments` in that code

The other lines that start with `--#` are left for `script_guard`.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Final

_INCLUDE: Final = re.compile(r"^ *--#include (?P<target>\S+) ?(?P<arguments>.*)\n?", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class LuaFolder:
    """The Lua files of one store. They are read on first use."""

    path: Path

    def source(self, name: str, /, **parts: str) -> str:
        """Return the script `name`.lua with its includes expanded.

        A keyword argument `x` is the code to include for `$x`, or instead of the file `x.lua`.
        """
        return _assemble(self.path, f"{name}.lua", **parts)


SHARED_LUA: Final = LuaFolder(Path(__file__).parent)


@lru_cache(maxsize=512)
def _assemble(folder: Path, file_name: str, /, **parts: str) -> str:
    def expand(include: re.Match[str]) -> str:
        target = include["target"]
        part_name = target.removeprefix("$").removesuffix(".lua")
        if part_name in parts:
            code = parts[part_name]
        elif target.startswith("$"):
            return ""
        else:
            code = _assemble(folder, target, **parts)
        if include["arguments"]:
            code = code.replace("$arguments", include["arguments"])
        return code if code.endswith("\n") else f"{code}\n"

    return _INCLUDE.sub(expand, _read(folder, file_name))


def _read(folder: Path, file_name: str) -> str:
    path = folder / file_name
    shared_path = SHARED_LUA.path / file_name
    if not path.exists() and shared_path.exists():
        path = shared_path
    return path.read_text(encoding="utf-8")

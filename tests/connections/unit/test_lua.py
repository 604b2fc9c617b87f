"""The assembly of Lua scripts from their files."""

import re
from pathlib import Path

import pytest

import coordination
from coordination.connections.redis.lua import SHARED_LUA, LuaFolder


@pytest.fixture
def assemble(tmp_path):
    (tmp_path / "outer.lua").write_text("outer\n    --#include inner.lua\n")
    (tmp_path / "inner.lua").write_text("--#include $part a, '\\n'\ninner")

    def assemble(script, **parts):
        (tmp_path / "script.lua").write_text(script)
        return LuaFolder(tmp_path).source("script", **parts)

    return assemble


@pytest.mark.parametrize(
    ("parts", "expected"),
    [
        ({}, "outer\ninner\nend"),
        ({"part": "f($arguments)"}, "outer\nf(a, '\\n')\ninner\nend"),
        ({"inner": "replaced"}, "outer\nreplaced\nend"),
    ],
    ids=["no part", "arguments", "replaced file"],
)
def test_nested_includes_are_expanded(assemble, parts, expected):
    assert assemble("--#include outer.lua\nend", **parts) == expected


def test_shared_file_is_found_from_any_folder(assemble):
    assert assemble("--#include op_id_results.lua") == SHARED_LUA.source("op_id_results")


def test_missing_file_is_an_error(assemble):
    with pytest.raises(FileNotFoundError, match="misspelt"):
        assemble("--#include misspelt.lua\n")


def test_scripts_use_only_known_directives():
    """Lua would take a misspelt one for a comment."""
    paths = Path(coordination.__path__[0]).rglob("*.lua")
    scripts = "".join(path.read_text() for path in paths)

    assert set(re.findall(r"--#(\w*)", scripts)) == {"include", "key_types", "only_calls"}

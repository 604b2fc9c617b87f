"""The Lua function `open_result`, with which scripts store the results of op ids compactly."""

from functools import cache
from pathlib import Path

INCLUDE_LINE = "--#op_id_results\n"


def with_op_id_results(source: str) -> str:
    """Return the Lua script `source` with `op_id_results.lua` in place of its `INCLUDE_LINE`."""
    return source.replace(INCLUDE_LINE, _shared_source())


@cache
def _shared_source() -> str:
    return Path(__file__).with_suffix(".lua").read_text()

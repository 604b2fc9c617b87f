"""The Lua function `open_result`, with which scripts store the results of op ids compactly."""

from functools import cache
from pathlib import Path

INCLUDE_LINE = "--#op_id_results\n"


def with_op_id_results(source: str) -> str:
    """Insert the shared Lua helpers for idempotent retries into the script `source`.

    Return `source` with its `INCLUDE_LINE` marker replaced by the text of `op_id_results.lua`.
    """
    return source.replace(INCLUDE_LINE, _shared_source())


@cache
def _shared_source() -> str:
    return Path(__file__).with_suffix(".lua").read_text()

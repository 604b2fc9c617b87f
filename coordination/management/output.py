"""Writes the text output of the subcommands. No name in a line can add a line or an escape."""

import sys
from collections.abc import Sequence

from coordination.kernel.text_sanitizer import printable


def write_lines(*lines: object) -> None:
    """Write each value as one line."""
    sys.stdout.write("".join(f"{printable(str(line))}\n" for line in lines))
    sys.stdout.flush()


def write_entry(title: object, *details: object) -> None:
    """Write a line, and its indented details."""
    write_lines(title, *(f"  {detail}" for detail in details))


def write_table(rows: Sequence[Sequence[str]]) -> None:
    """Write rows with aligned columns."""
    escaped = [[printable(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*escaped, strict=True)]
    write_lines(*("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in escaped))

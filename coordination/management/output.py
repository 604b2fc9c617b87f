"""Writes the output of the subcommands, as text or, with `--json`, as one JSON document.

No name in a line of text can add a line or an escape.
"""

import json
import logging
import sys
from argparse import ArgumentParser
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, redirect_stdout
from contextvars import ContextVar
from typing import Any, TextIO

from django.core.management.base import CommandError

from coordination.kernel.text_sanitizer import printable

_reserved: ContextVar[TextIO] = ContextVar("reserved_stdout")


def add_json_argument(parser: ArgumentParser, *, only_with: str = "") -> None:
    """Add `--json` to a subcommand that lists or reports, perhaps only with one of its options."""
    verb = f"With {only_with}, print" if only_with else "Print"
    parser.add_argument("--json", action="store_true", help=f"{verb} one JSON document.")


def refuse_json(options: Mapping[str, Any], *, only_with: str) -> None:
    """Raise CommandError if `--json` was passed to a run that will print no report."""
    if options["json"]:
        raise CommandError(
            f"--json needs {only_with}, because the command prints no report otherwise. Add "
            f"{only_with}, or leave out --json.",
            returncode=2,
        )


@contextmanager
def reserve_stdout(options: Mapping[str, Any]) -> Iterator[None]:
    """With `--json`, send what the project prints or logs to stdout to stderr instead."""
    with ExitStack() as stack:
        if options.get("json"):
            stdout = sys.stdout
            stack.callback(_reserved.reset, _reserved.set(stdout))
            for handler in _stream_handlers():
                if handler.stream is stdout:
                    handler.setStream(sys.stderr)
                    stack.callback(handler.setStream, stdout)
            stack.enter_context(redirect_stdout(sys.stderr))
        yield


def write_report[T](
    options: Mapping[str, Any],
    report: T,
    as_lines: Callable[[T], Iterable[object]],
    as_json: Callable[[T], Mapping[str, Any]] | None = None,
) -> None:
    """Write a subcommand's result. Without `as_json`, the report is itself the JSON document."""
    stdout = _reserved.get(sys.stdout)
    if options["json"]:
        document = report if as_json is None else as_json(report)
        stdout.write(json.dumps(document, indent=2 if stdout.isatty() else None) + "\n")
        stdout.flush()
    else:
        _write_lines(stdout, as_lines(report))


def write_records(options: Mapping[str, Any], key: str, records: Iterable[object]) -> None:
    """Write records that may not fit in memory: as JSON Lines, or as a document's list `key`."""
    stdout = _reserved.get(sys.stdout)
    lines = (json.dumps(record, sort_keys=True) for record in records)
    if options["json"]:
        stdout.write(f"{{{json.dumps(key)}: [")
        stdout.writelines(f"{',' if index else ''}\n{line}" for index, line in enumerate(lines))
        stdout.write("\n]}\n")
    else:
        stdout.writelines(f"{line}\n" for line in lines)


def write_progress(options: Mapping[str, Any], *lines: object) -> None:
    """Write lines that cannot wait for the report. With `--json`, they go to stderr."""
    _write_lines(sys.stderr if options.get("json") else sys.stdout, lines)


def entry_lines(title: object, *details: object) -> list[str]:
    """Return a line, and its indented details."""
    return [str(title), *(f"  {detail}" for detail in details)]


def table_lines(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return rows with aligned columns."""
    escaped = [[printable(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(*escaped, strict=True)]
    return ["  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in escaped]


def _write_lines(stream: TextIO, lines: Iterable[object]) -> None:
    stream.write("".join(f"{printable(str(line))}\n" for line in lines))
    stream.flush()


def _stream_handlers() -> set[logging.StreamHandler[Any]]:
    loggers = [logging.root, *logging.root.manager.loggerDict.values()]
    return {
        handler
        for logger in loggers
        if isinstance(logger, logging.Logger)
        for handler in logger.handlers
        if isinstance(handler, logging.StreamHandler)
    }

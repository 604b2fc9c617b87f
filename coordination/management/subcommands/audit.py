"""Verify the audit log's hash chain, or export its entries."""

from argparse import ArgumentParser
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from coordination.management.output import add_json_argument, write_records, write_report
from coordination.security.audit import repository
from coordination.security.audit.verification import verify


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "action",
        choices=("verify", "export"),
        help="verify names altered and missing entries. export prints one JSON object per entry, "
        "or with --json one document with the list `entries`.",
    )
    parser.add_argument(
        "--anchor",
        metavar="HEAD",
        help="With verify, also check that the log still contains this head of an earlier run.",
    )
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """Export or verify the log. Return 1 if an entry is altered, missing or cannot be checked."""
    if options["action"] == "export":
        entries = repository.entries(up_to=repository.read_end().last_number)
        write_records(options, "entries", entries)
        return 0
    report = verify(options["anchor"])
    write_report(options, asdict(report), _as_lines)
    return 1 if report.problems else 0


def _as_lines(report: Mapping[str, Any]) -> list[str]:
    if report["problems"]:
        return [problem["message"] for problem in report["problems"]]
    if report["entries"]:
        return [f"The audit log is intact. Entries: {report['entries']}", f"Head: {report['head']}"]
    return ["The audit log is empty."]

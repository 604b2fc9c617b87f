"""Verify the audit log's hash chain, or export its entries."""

import json
import sys
from argparse import ArgumentParser
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from coordination.audit import repository
from coordination.audit.verification import verify
from coordination.management.output import write_lines


def add_arguments(parser: ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "action",
        choices=("verify", "export"),
        help="verify names altered and missing entries. export prints one JSON object per entry.",
    )
    parser.add_argument(
        "--anchor",
        metavar="HEAD",
        help="With verify, also check that the log still contains this head of an earlier run.",
    )
    parser.add_argument("--json", action="store_true", help="With verify, print one JSON document.")


def handle(options: Mapping[str, Any]) -> int:
    """Export or verify the log. Return 1 if an entry is altered, missing or cannot be checked."""
    if options["action"] == "export":
        for entry in repository.entries(up_to=repository.read_end().last_number):
            sys.stdout.write(json.dumps(entry, sort_keys=True) + "\n")
        return 0
    report = verify(options["anchor"])
    if options["json"]:
        lines = [json.dumps(asdict(report))]
    elif report.problems:
        lines = [problem.message for problem in report.problems]
    elif report.entries:
        lines = [f"The audit log is intact. Entries: {report.entries}", f"Head: {report.head}"]
    else:
        lines = ["The audit log is empty."]
    write_lines(*lines)
    return 1 if report.problems else 0

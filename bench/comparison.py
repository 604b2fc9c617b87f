"""Runs a benchmark part in turns in this checkout and in an earlier commit, and compares them.

Each side runs its own benchmark code, because the cases use private parts of their release.
"""

import json
import os
import statistics
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from bench.harness.chunks import CaseFailed
from bench.harness.column_table import format_table
from bench.harness.report import Report

CHECKOUT = Path(__file__).resolve().parent.parent
NOTES = """
The two versions take turns, each with its own servers and benchmark code, and with this checkout's
libraries. Each figure is the median of {rounds} rounds. The ratio is now ÷ before, so above 1 is
better for a rate and worse for a duration. The ratios of the peers show the machine's noise.
"""
COLUMNS = {
    "before": ("before", ",.2f"),
    "now": ("now", ",.2f"),
    "ratio": ("ratio", ".2f"),
    "lowest": ("lowest", ".2f"),
    "highest": ("highest", ".2f"),
}
SAMPLE_SIZES = ("cycles", "operations")

Document = Mapping[str, Any]
"""The output of one part with `--json`."""


class Figure(NamedTuple):
    """The position of a number in a document."""

    table: str
    case: str
    column: str


@dataclass(frozen=True, slots=True)
class Round:
    """One run of each version."""

    before: Document
    now: Document


@dataclass(slots=True)
class ComparisonTable:
    """The figures of one table in both versions."""

    title: str
    figures: list[dict[str, Any]]

    def rows(self) -> list[dict[str, Any]]:
        return self.figures

    def as_text(self) -> str:
        return format_table(self.title, COLUMNS, self.figures, case_width=55, cell_width=12)


def is_commit(name: str) -> bool:
    """Return whether git knows `name` as a commit of this checkout."""
    command = ["git", "rev-parse", "--verify", "--end-of-options", f"{name}^{{commit}}"]
    return subprocess.run(command, cwd=CHECKOUT, capture_output=True, check=False).returncode == 0


def measure(report: Report, arguments: Sequence[str], *, commit: str, rounds: int) -> None:
    """Compare `python -m bench` with `arguments`, which name one part, with that of `commit`."""
    report.begin(NOTES.format(rounds=rounds), f"{arguments[0]}; before: {commit}")
    results = []
    with _exported(commit) as earlier:
        turns = [("before", earlier), ("now", CHECKOUT)]
        for number in range(1, rounds + 1):
            documents = {}
            for side, tree in turns:
                print(f"round {number} of {rounds}: {side}", file=sys.stderr, flush=True)
                documents[side] = _run(tree, arguments, side)
            results.append(Round(**documents))
            turns.reverse()
    for table in compare(results):
        report.add(table)
    report.failures += _failures(results)


def compare(rounds: Sequence[Round]) -> list[ComparisonTable]:
    """Return the tables of both versions. A figure that one of them lacks has no ratio."""
    before = [_figures(each.before) for each in rounds]
    now = [_figures(each.now) for each in rounds]
    rows = defaultdict(list)
    for figure in dict.fromkeys(figure for run in now + before for figure in run):
        pairs = zip(before, now, strict=True)
        ratios = [
            new[figure] / old[figure] for old, new in pairs if old.get(figure) and figure in new
        ]
        row = {
            "case": f"{figure.case}: {figure.column}",
            "before": _median([run[figure] for run in before if figure in run]),
            "now": _median([run[figure] for run in now if figure in run]),
            "ratio": _median(ratios),
            "lowest": min(ratios, default=None),
            "highest": max(ratios, default=None),
        }
        rows[figure.table].append(row)
    return [ComparisonTable(title, figures) for title, figures in rows.items()]


def _figures(document: Document) -> dict[Figure, float]:
    return {
        Figure(table["title"], row["case"], column): value
        for table in document["tables"]
        for row in table["cases"]
        for column, value in row.items()
        if isinstance(value, int | float) and column not in SAMPLE_SIZES
    }


def _median(values: Sequence[float]) -> float | None:
    return statistics.median(values) if values else None


def _failures(rounds: Sequence[Round]) -> list[str]:
    found: set[str] = set()
    for each in rounds:
        for side, document in (("before", each.before), ("now", each.now)):
            failures = [*document.get("skipped", ()), *document.get("broken", ())]
            found.update(f"{side}: {failure}" for failure in failures)
    return sorted(found)


@contextmanager
def _exported(commit: str) -> Iterator[Path]:
    with TemporaryDirectory(prefix="bench-") as folder:
        archive = subprocess.check_output(["git", "archive", commit], cwd=CHECKOUT)
        subprocess.run(["tar", "--extract"], input=archive, cwd=folder, check=True)
        yield Path(folder)


def _run(tree: Path, arguments: Sequence[str], side: str) -> Document:
    process = subprocess.run(
        [sys.executable, "-m", "bench", *arguments, "--json"],
        cwd=tree,
        env=os.environ | {"PYTHONPATH": str(tree)},
        stdout=subprocess.PIPE,
        check=False,
    )
    try:
        document: Document = json.loads(process.stdout)
    except ValueError:
        raise CaseFailed(f"{side}: exit status {process.returncode}, and no report") from None
    return document

"""Runs the same tests in projects with and without Concord, which take turns."""

import random
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from subprocess import CalledProcessError
from tempfile import TemporaryDirectory
from typing import Any

from bench.harness.column_table import format_table
from bench.harness.machine_info import describe_machine
from bench.harness.report import Report
from bench.project_tests.project import (
    CONCORD_SETTINGS,
    create_project,
    postgresql_settings,
    run_tests,
)
from bench.servers import bench_servers

NOTES = """
`manage.py test` in a project made by `startproject`. Each test creates a user, and none calls
Concord. "1 test CPU s" is the CPU time of the whole command with one TestCase, without the database
server. "10 tests s" is the elapsed time of ten TransactionTestCase tests, without start-up and
migrations. PostgreSQL has fsync on, and the role is no superuser. Bytecode is cached. The cases
take turns in random order. Times and ratios are medians over the cycles, and lower is better.
"""
PACKAGES = ("Django", "psycopg")
BASE = "without Concord"
CASES = {
    BASE: "",
    "with Concord": CONCORD_SETTINGS,
}
_COLUMNS = {
    "one_cpu_s": ("1 test CPU s", ".2f"),
    "one_ratio": ("x without", ".1f"),
    "ten_s": ("10 tests s", ".2f"),
    "ten_ratio": ("x without", ".1f"),
    "cycles": ("cycles", "d"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SlowdownTable:
    """The times on one database. Each case has one value for each cycle."""

    title: str
    one_cpu_s: dict[str, list[float]]
    ten_s: dict[str, list[float]]

    def rows(self) -> list[dict[str, Any]]:
        """Return one row per case."""
        return [
            {
                "case": case,
                "one_cpu_s": median(self.one_cpu_s[case]),
                "one_ratio": _ratio(self.one_cpu_s, case),
                "ten_s": median(self.ten_s[case]),
                "ten_ratio": _ratio(self.ten_s, case),
                "cycles": len(self.ten_s[case]),
            }
            for case in CASES
        ]

    def as_text(self) -> str:
        return format_table(self.title, _COLUMNS, self.rows(), case_width=36, cell_width=14)


def _ratio(times: dict[str, list[float]], case: str) -> float:
    return median(own / base for own, base in zip(times[case], times[BASE], strict=True))


def measure(report: Report, *, seconds: float, broker: str) -> None:
    """Start the servers, and measure each database for `seconds`. `broker` is not used."""
    with bench_servers("redis"), TemporaryDirectory(prefix="bench-") as folder:
        report.begin(NOTES, describe_machine(PACKAGES))
        for title, settings in {"SQLite": "", "PostgreSQL": postgresql_settings()}.items():
            try:
                report.add(_measure_database(title, settings, Path(folder, title), seconds))
            except CalledProcessError as error:
                report.failures.append(f"{title}: {error.output}")


def _measure_database(title: str, settings: str, folder: Path, seconds: float) -> SlowdownTable:
    for case, case_settings in CASES.items():
        create_project(folder / case, settings + case_settings)
        run_tests(folder / case, "One")  # writes the bytecode
    one_cpu_s: dict[str, list[float]] = {case: [] for case in CASES}
    ten_s: dict[str, list[float]] = {case: [] for case in CASES}
    deadline = time.monotonic() + seconds
    while not ten_s[BASE] or time.monotonic() < deadline:
        for case in random.sample(list(CASES), len(CASES)):
            one_cpu_s[case].append(run_tests(folder / case, "One").cpu_s)
            ten_s[case].append(run_tests(folder / case, "Ten").tests_s)
    return SlowdownTable(title=title, one_cpu_s=one_cpu_s, ten_s=ten_s)

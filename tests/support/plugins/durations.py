"""Pytest plugin: starts the longest files first, and reports and records the time of each file.

A long file that starts last would keep one process busy after the others have finished. The files
that `tests/durations.json` does not list keep their order.
"""

import json
from collections import Counter

import pytest

from tests.support.plugins import shares

RECORD = "tests/durations.json"
#: Shorter files are not recorded.
LONG_S = 15


def pytest_addoption(parser):
    parser.addoption(
        "--record-durations",
        action="store_true",
        help=f"rewrite {RECORD}, or with --shares, {shares.RECORD}",
    )


def pytest_configure(config):
    # xdist's controller receives the reports of all its processes.
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Stopwatch(config))


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    yield
    record = config.rootpath / RECORD
    seconds = json.loads(record.read_text()) if record.exists() else {}
    items.sort(key=lambda item: -seconds.get(_file(item.nodeid), 0))


class Stopwatch:
    """Adds up the set-up, call and teardown times of each file."""

    def __init__(self, config):
        self.config = config
        self.seconds = Counter()

    def pytest_runtest_logreport(self, report):
        self.seconds[_file(report.nodeid)] += report.duration

    def pytest_terminal_summary(self, terminalreporter):
        long = self._at_least(LONG_S)
        if long:
            terminalreporter.section("slowest files")
            for file in list(long)[:10]:
                terminalreporter.line(f"{long[file]:4} s  {file}")
        if not self.config.option.record_durations:
            return
        if self.config.option.shares:
            self._write(shares.RECORD, self._at_least(2 * shares.SHORT_S))
        else:
            self._write(RECORD, long)

    def _at_least(self, limit_s):
        return {file: round(s) for file, s in self.seconds.most_common() if s >= limit_s}

    def _write(self, record, seconds):
        (self.config.rootpath / record).write_text(json.dumps(seconds, indent=1) + "\n")


def _file(nodeid):
    return nodeid.partition("::")[0]

"""Pytest plugin: ends the output with the tests that were skipped, and why."""

from collections import defaultdict
from pathlib import PurePosixPath

import pytest


def pytest_unconfigure(config: pytest.Config):
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None or hasattr(config, "workerinput"):
        return
    folders_by_reason = defaultdict(list)
    for report in reporter.stats.get("skipped", []):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        folder = "/".join(PurePosixPath(report.fspath).parts[:2])
        folders_by_reason[reason].append(folder)
    for reason, folders in sorted(folders_by_reason.items()):
        where = ", ".join(sorted(set(folders)))
        reporter.line(f"Not tested: {reason} ({len(folders)} in {where})", yellow=True)

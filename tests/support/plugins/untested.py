"""Pytest plugin: ends the output with the tests that this machine cannot run, and why.

Cases that do not apply to a store or to the pinned versions are left out. `pytest -rs` lists them.
"""

from collections import defaultdict
from pathlib import PurePosixPath

import pytest

#: `missing()` and `lacks()` in `tests/support/environment.py` put this before a reason.
LACK_PREFIX = "on this machine, "


def pytest_unconfigure(config: pytest.Config):
    reporter = config.pluginmanager.get_plugin("terminalreporter")
    if reporter is None or hasattr(config, "workerinput"):
        return
    folders_by_reason = defaultdict(list)
    for report in reporter.stats.get("skipped", []):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(LACK_PREFIX):
            continue
        folder = "/".join(PurePosixPath(report.fspath).parts[:2])
        folders_by_reason[reason.removeprefix(LACK_PREFIX)].append(folder)
    for reason, folders in sorted(folders_by_reason.items()):
        where = ", ".join(sorted(set(folders)))
        reporter.line(f"Not tested: {reason} ({len(folders)} in {where})", yellow=True)

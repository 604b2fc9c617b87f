"""Pytest plugin: with `--shares`, each of xdist's processes collects and runs only its own files.

xdist's other modes make every process import every test, which is a tenth of the core tier's time.
The files are divided by the times in `tests/shares.json`, which `--record-durations` rewrites.
"""

import json

import pytest

RECORD = "tests/shares.json"
#: The time of a file that is not recorded, including its import.
SHORT_S = 0.5


def pytest_addoption(parser):
    parser.addoption(
        "--shares", action="store_true", help="give each process of -n a fixed share of the files"
    )


def pytest_configure(config):
    if not config.option.shares:
        return
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(Share(config))
    elif config.getoption("numprocesses", None):
        config.option.dist = "each"
        config.option.maxworkerrestart = "0"  # a new process would have another share
        config.pluginmanager.register(Total())


def divide(files, seconds, count):
    """Return `count` sets of files that take about equally long."""
    shares = [set() for _ in range(count)]
    totals = [0.0] * count
    for file in sorted(files, key=lambda file: (-seconds.get(file, SHORT_S), file)):
        shortest = totals.index(min(totals))
        shares[shortest].add(file)
        totals[shortest] += seconds.get(file, SHORT_S)
    return shares


class Share:
    """Hides the files of the other processes."""

    def __init__(self, config):
        root = config.rootpath
        record = root / RECORD
        seconds = json.loads(record.read_text()) if record.exists() else {}
        files = [path.relative_to(root).as_posix() for path in root.glob("tests/**/test_*.py")]
        shares = divide(files, seconds, config.workerinput["workercount"])
        del shares[int(config.workerinput["workerid"].removeprefix("gw"))]
        self.of_others = {root / file for share in shares for file in share}

    def pytest_ignore_collect(self, collection_path):
        return collection_path in self.of_others or None


class Total:
    """Corrects the count behind the progress in percent, which xdist takes from one process."""

    def __init__(self):
        self.session = None
        self.count = 0

    def pytest_sessionstart(self, session):
        self.session = session

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids):
        self.count += len(ids)

    def pytest_runtest_logstart(self):
        self.session.testscollected = self.count

"""Data stored by the released commit opens with the working tree, in every store.

The project in `tests/released/project` runs on both versions; `scenarios.py` there lists the data.
"""

import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import redis
from kazoo.client import KazooClient

from tests.released import COMMIT
from tests.support.connections.own_redis import OwnRedis
from tests.support.consensus.fixtures import DURABLE
from tests.support.scratch_databases import scratch_database
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ROOT = Path(__file__).resolve().parents[2]
PHASES = ("write", "read", "overlap", "recover")
LOCKS = ("postgresql", "redis", "sqlite", "zookeeper")
QUEUES = ("postgresql", "redis", "sqlite")
VARIANTS = {
    "Schema": ("all",),
    "Counter": LOCKS,
    "ShardedCounter": ("postgresql",),
    "ReadyMessages": (*QUEUES, "rabbitmq"),
    "DelayedMessages": (*QUEUES, "rabbitmq"),
    "DeadLetter": (*QUEUES, "rabbitmq"),
    "Receipt": QUEUES,
    "MessageOrder": QUEUES,
    "HeldLock": LOCKS,
    "Continuation": ("postgresql", "redis"),
    "Register": ("paxos", "postgresql", "zookeeper"),
    "OptimisticValue": QUEUES,
    "Fencing": ("all",),
    "VersionedRow": ("postgresql",),
    "CachedValues": ("default", "migrate"),
    "UnflushedWrite": ("back",),
    "TaskResults": ("default", "redis"),
    "Transaction": ("committed", "undecided", "decided", "dispatched", "saga"),
    "History": ("all",),
}
SCENARIOS = [f"{kind}-{variant}" for kind, variants in VARIANTS.items() for variant in variants]
#: Its Redis database is flushed between the versions. It is written last, unseen by the observer.
LOST = "Counter-flushed"


def extract_release(folder):
    if subprocess.run(["git", "cat-file", "-e", COMMIT], cwd=ROOT, check=False).returncode:
        pytest.skip(f"this clone lacks the released commit {COMMIT}: run git fetch --unshallow")
    archive = subprocess.check_output(["git", "archive", COMMIT, "coordination"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder


def database(name):
    return scratch_database(os.environ["DATABASE_URL"], name)


@contextmanager
def zookeeper_root(hosts, name):
    client = KazooClient(hosts, timeout=30)
    client.start(timeout=60)
    try:
        client.create(f"/{name}")
        yield f"{hosts}/{name}"
        client.delete(f"/{name}", recursive=True)
    finally:
        client.stop()
        client.close()


class Version:
    """The project's process on one version of Concord."""

    def __init__(self, name, tree, project):
        self.project, self.log = project, project / f"{name}.log"
        environment = {
            "PYTHONPATH": f"{tree}{os.pathsep}{project}",
            "DJANGO_SETTINGS_MODULE": "settings",
        }
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [sys.executable, "phases.py", name],
                cwd=project,
                env=os.environ | environment,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.communicate()

    def proceed(self):
        os.write(self.process.stdin.fileno(), b"\n")

    def report(self, phase):
        path = self.project / f"{phase}.json"
        until(lambda: path.exists() or self.process.poll() is not None, phase, within_s=600)
        assert path.exists(), self.log.read_text()
        return json.loads(path.read_text())


@pytest.fixture(scope="module")
def reports(tmp_path_factory, rabbitmq_url, zookeeper_hosts):
    """Run the upgrade once, and return the report of each phase."""
    release = extract_release(tmp_path_factory.mktemp("release"))
    project, node = tmp_path_factory.mktemp("project"), f"upgrade{secrets.token_hex(4)}"
    shutil.copytree(ROOT / "tests/released/project", project, dirs_exist_ok=True)
    with ExitStack() as stack:
        server = OwnRedis(tmp_path_factory.mktemp("redis"), *DURABLE)
        stack.callback(server.kill)
        servers = {
            "node": node,
            "scenarios": [*SCENARIOS, LOST],
            "default": stack.enter_context(database(f"{node}_default")),
            "shop": stack.enter_context(database(f"{node}_shop")),
            "redis": server.url.removesuffix("/0"),
            "zookeeper": stack.enter_context(zookeeper_root(zookeeper_hosts, node)),
            "rabbitmq": rabbitmq_url,
        }
        (project / "servers.json").write_text(json.dumps(servers))

        released = stack.enter_context(Version("released", release, project))
        found = {"write": released.report("write")}
        with redis.Redis.from_url(f"{servers['redis']}/3") as client:
            client.flushdb()
        current = stack.enter_context(Version("current", ROOT, project))
        found["read"] = current.report("read")
        for version, phase in ((released, "overlap"), (current, "recover")):
            version.proceed()
            found[phase] = version.report(phase)
    return found


def errors_of(scenario, reports):
    return [
        f"{phase}: {reports[phase]['errors'][scenario]}"
        for phase in PHASES
        if scenario in reports[phase]["errors"]
    ]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_released_data_survives_the_upgrade(reports, scenario):
    errors = errors_of(scenario, reports)

    assert not errors, "\n".join(errors)
    assert scenario in reports["read"]["results"] | reports["recover"]["results"]


def test_lost_data_is_reported(reports):
    error = errors_of(LOST, reports)[0]

    assert error.startswith("read: ")
    assert f"found (100, 0), expected ({98 + 2**40}, " in error

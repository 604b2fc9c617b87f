"""Data stored by each release opens with the working tree, in every store.

The project in `tests/released/project` runs on the release and on the working tree. The modules
that its `phases.py` lists describe the data.
"""

import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import pytest
import redis
from kazoo.client import KazooClient

from tests.released import RELEASES, ROOT, extract, is_in_history
from tests.support.adoption.matrix import RELEASED_PYTHON
from tests.support.connections.own_redis import OwnRedis
from tests.support.consensus.fixtures import DURABLE
from tests.support.environment import missing
from tests.support.scratch_databases import scratch_database
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(900)

NEXT = "0.10.0"
"""The working tree's version. Until it is in `RELEASES`, the working tree writes its scenarios."""
VERSIONS = list(dict.fromkeys([*RELEASES, NEXT]))
PHASES = ("write", "read", "consume", "recover")
LOCKS = ("postgresql", "redis", "sqlite", "zookeeper")
QUEUES = ("postgresql", "redis", "sqlite")
BACKENDS = ("default", "redis")
CIPHERTEXTS = (
    *(f"{store}_{it}" for store in QUEUES for it in ("messages", "errors", "optimistic")),
    "rabbitmq_messages",
    "outbox",
    "arguments",
    "argument_events",
    "then",
    "after_commit",
    "continuation",
    "on_timeout",
    "fenced",
    "task_arguments",
    "task_values",
    "task_errors",
    "notify_cache",
    "migrate_cache",
    "journal",
    "rejected_value",
    "rejected_reason",
)
ABANDONED_COMMITS = (
    "finished",
    "three_partly_applied_message",
    "participant_undecided",
    "participant_decided",
    "two_undecided",
    "two_decided",
    "two_undecided_message",
    "two_decided_message",
    "three_undecided",
    "three_decided",
    "three_undecided_message",
    "three_decided_message",
)
#: The oldest release that runs a scenario, its class and its variants, in the order of each phase.
#: A change of settings closes the stores, so scenarios that write with other settings come first.
KINDS = (
    ("0.1.0", "Schema", ("all",)),
    ("0.10.0", "FormatStamp", ("database", "redis")),
    ("0.2.0", "OpenIncident", ("store",)),
    ("0.4.0", "RoutineWork", ("all",)),
    ("0.5.0", "AbandonedCounter", ("postgresql",)),
    ("0.2.0", "TypedValues", ("all",)),
    ("0.2.0", "PeerRequest", ("saga",)),
    ("0.2.0", "SignedCall", ("header", "encrypted", "link")),
    ("0.2.0", "ReplayedCall", ("redis",)),
    ("0.10.0", "HandledCall", ("postgresql",)),
    ("0.10.0", "RejectedApiCall", ("unsigned",)),
    ("0.2.0", "EncryptedResponse", ("reserve",)),
    ("0.2.0", "RejectedWrite", ("back",)),
    ("0.3.0", "Loss", ("emptied",)),
    ("0.1.0", "Counter", LOCKS),
    ("0.10.0", "SavedBounds", LOCKS),
    ("0.1.0", "ShardedCounter", ("postgresql",)),
    ("0.1.0", "ReadyMessages", (*QUEUES, "rabbitmq")),
    ("0.1.0", "DelayedMessages", (*QUEUES, "rabbitmq")),
    ("0.1.0", "DeadLetter", (*QUEUES, "rabbitmq")),
    ("0.1.0", "MovedMessage", QUEUES),
    ("0.1.0", "Outbox", ("redis",)),
    ("0.1.0", "Receipt", QUEUES),
    ("0.1.0", "MessageOrder", QUEUES),
    ("0.6.0", "DueMessage", QUEUES),
    ("0.1.0", "HeldLock", LOCKS),
    ("0.10.0", "DeadHolder", ("postgresql", "redis")),
    ("0.3.0", "Counter", ("prefixed_redis", "prefixed_zookeeper")),
    ("0.3.0", "HeldLock", ("prefixed_redis", "prefixed_zookeeper")),
    ("0.3.0", "ReadyMessages", ("prefixed_redis", "prefixed_rabbitmq")),
    ("0.3.0", "DeadLetter", ("prefixed_redis", "prefixed_rabbitmq")),
    ("0.3.0", "InboxRecord", (*QUEUES, "rabbitmq")),
    ("0.8.0", "ForeignMessage", ("rabbitmq",)),
    ("0.3.0", "Traceback", ("redis",)),
    ("0.1.0", "Continuation", ("postgresql", "redis")),
    ("0.1.0", "TimedOutContinuation", ("redis",)),
    ("0.1.0", "Register", ("paxos", "postgresql", "zookeeper")),
    ("0.1.0", "OptimisticValue", QUEUES),
    ("0.1.0", "Fencing", ("all",)),
    ("0.1.0", "VersionedRow", ("postgresql",)),
    ("0.1.0", "CachedValues", ("default", "migrate")),
    ("0.6.0", "UnflushedUpdate", ("back",)),
    ("0.1.0", "UnflushedWrite", ("back",)),
    ("0.10.0", "ChangedFields", ("offers",)),
    ("0.8.0", "FinishedGroup", ("default",)),
    ("0.6.0", "PostponedTask", ("default",)),
    ("0.1.0", "TaskResults", BACKENDS),
    ("0.7.0", "UniqueTask", BACKENDS),
    ("0.8.0", "OpenGroup", BACKENDS),
    ("0.8.0", "ExpiredTask", BACKENDS),
    ("0.7.0", "PrefetchedTask", BACKENDS),
    ("0.7.0", "KilledTask", BACKENDS),
    ("0.7.0", "StoppedTask", BACKENDS),
    ("0.7.0", "LockedTask", BACKENDS),
    ("0.8.0", "CeleryTask", ("saved", "sent")),
    ("0.8.0", "UnsentCeleryTask", ("lost", "held")),
    ("0.10.0", "ResentCeleryTask", ("succeeded", "postponed")),
    ("0.8.0", "OnceResult", ("all",)),
    ("0.1.0", "Transaction", ("committed", "undecided", "decided", "dispatched", "saga")),
    ("0.2.0", "SignedBranches", ("prepare",)),
    ("0.2.0", "Ciphertext", CIPHERTEXTS),
    ("0.4.0", "BlockInDoubt", ("committed", "aborted")),
    ("0.6.0", "CommitCounts", ("failed",)),
    ("0.6.0", "AbandonedCommit", ABANDONED_COMMITS),
    ("0.4.0", "StepResult", ("reference", "compensation")),
    ("0.4.0", "Holds", ("committed", "aborted")),
    ("0.4.0", "QueueSpans", ("postgresql",)),
    ("0.4.0", "CancelledTasks", BACKENDS),
    ("0.7.0", "HeldTask", ("default",)),
    ("0.4.0", "Schedule", ("by_cron", "by_interval")),
    ("0.8.0", "NamedSchedule", ("by_region:eu",)),
    ("0.5.0", "PausedSchedule", ("all",)),
    ("0.5.0", "ExternalStep", ("compensated", "pivot")),
    ("0.5.0", "WaitingRetry", ("saga",)),
    ("0.5.0", "DeletedCounter", LOCKS),
    ("0.7.0", "ResetRateLimit", ("redis",)),
    ("0.7.0", "SlowDatabase", ("incident",)),
    ("0.2.0", "AuditLog", ("all",)),
    ("0.1.0", "History", ("all",)),
    ("0.7.0", "TrimmedStream", ("locks",)),
    ("0.3.0", "StoreMarks", ("all",)),
    ("0.2.0", "HistoryRollUps", ("locks",)),
    ("0.2.0", "EventBatches", ("lock", "counter", "queue", "optimistic")),
    ("0.4.0", "PackedRecords", ("grants", "locks", "messages", "transactions")),
    ("0.4.0", "PackedEvents", ("transaction",)),
    ("0.2.0", "Decryption", ("all",)),
)
#: The oldest release that no longer runs a scenario. `AbandonedCommit` replaces the first.
RETIRED = {"BlockInDoubt": "0.6.0", "HeldTask": "0.8.0"}
SCENARIOS = {
    version: [
        f"{kind}-{variant}"
        for since, kind, variants in KINDS
        if VERSIONS.index(since) <= index and RETIRED.get(kind) not in VERSIONS[: index + 1]
        for variant in variants
    ]
    for index, version in enumerate(VERSIONS)
}
#: Its Redis database is flushed between the versions. It is written last, unseen by the observer.
LOST = "Counter-flushed"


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

    def __init__(self, name, python, tree, project):
        self.project, self.log = project, project / f"{name}.log"
        environment = {
            "PYTHONPATH": f"{tree}{os.pathsep}{project}",
            "DJANGO_SETTINGS_MODULE": "settings",
            "RUNS_ON": name,
        }
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [python, "phases.py", name],
                cwd=project,
                env=os.environ | environment,
                stdin=subprocess.DEVNULL,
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

    def report(self, phase):
        path = self.project / f"{phase}.json"
        until(lambda: path.exists() or self.process.poll() is not None, phase, within_s=600)
        assert path.exists(), self.log.read_text()
        return json.loads(path.read_text())


def upgrade(version, folder, rabbitmq_url, zookeeper_hosts):
    """Upgrade from one release, and return the report of each phase."""
    release = extract(version, folder, "coordination") if version in RELEASES else ROOT
    project = folder / "project"
    node = f"upgrade{secrets.token_hex(4)}"
    (folder / "redis").mkdir()
    shutil.copytree(ROOT / "tests/released/project", project)
    with ExitStack() as stack:
        server = OwnRedis(folder / "redis", *DURABLE)
        stack.callback(server.kill)
        servers = {
            "node": node,
            "version": version,
            "scenarios": [*SCENARIOS[version], LOST],
            "default": stack.enter_context(database(f"{node}_default")),
            "shop": stack.enter_context(database(f"{node}_shop")),
            "redis": server.url.removesuffix("/0"),
            "zookeeper": stack.enter_context(zookeeper_root(zookeeper_hosts, node)),
            "rabbitmq": rabbitmq_url,
        }
        if "AbandonedCommit-finished" in SCENARIOS[version]:
            servers["archive"] = stack.enter_context(database(f"{node}_archive"))
        (project / "servers.json").write_text(json.dumps(servers))

        with Version("released", RELEASED_PYTHON, release, project) as released:
            found = {"write": released.report("write")}
        with redis.Redis.from_url(f"{servers['redis']}/3") as client:
            client.flushdb()
        current = stack.enter_context(Version("current", sys.executable, ROOT, project))
        return found | {phase: current.report(phase) for phase in PHASES[1:]}


@pytest.fixture(scope="module")
def upgrades(request, tmp_path_factory, rabbitmq_url, zookeeper_hosts):
    """Upgrade once from each selected release, two at a time, and return the futures."""
    tests = [each for each in request.session.items if each.path == request.path]
    versions = {test.callspec.params["version"] for test in tests}
    servers = (rabbitmq_url, zookeeper_hosts)
    with ThreadPoolExecutor(2) as pool:
        return {
            version: pool.submit(upgrade, version, tmp_path_factory.mktemp("release"), *servers)
            for version in VERSIONS
            if version in versions and (version not in RELEASES or is_in_history(version))
        }


@pytest.fixture
def reports(upgrades, version):
    """Return the report of each phase of the upgrade from `version`."""
    if not shutil.which("git"):
        missing("git, which extracts the releases to upgrade from,")
    if version not in upgrades:
        missing(f"release {version} (commit {RELEASES[version]} of a full git clone)")
    return upgrades[version].result()


def case(version, *arguments):
    """Return a test's parameters. CI takes the first release and the previous one."""
    first, *_, last = [release for release in RELEASES if release != NEXT]
    marks = [] if version in (first, last) else [pytest.mark.soak]
    return pytest.param(version, *arguments, marks=marks)


def errors_of(scenario, reports):
    return [
        f"{phase}: {reports[phase]['errors'][scenario]}"
        for phase in PHASES
        if scenario in reports[phase]["errors"]
    ]


@pytest.mark.parametrize(
    ("version", "scenario"),
    [case(version, it) for version in VERSIONS for it in SCENARIOS[version]],
)
def test_released_data_survives_the_upgrade(reports, scenario):
    errors = errors_of(scenario, reports)

    assert not errors, "\n".join(errors)
    assert any(scenario in reports[phase]["results"] for phase in ("read", "consume", "recover"))


@pytest.mark.parametrize("version", [case(version) for version in VERSIONS])
def test_lost_data_is_reported(reports):
    error = errors_of(LOST, reports)[0]

    assert error.startswith("read: ")
    assert f"found (100, 0), expected ({98 + 2**40}, " in error

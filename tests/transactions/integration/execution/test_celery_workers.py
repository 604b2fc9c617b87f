"""Transactions whose participants run in real Celery workers, on each broker."""

import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from config.servers import Servers
from coordination.transactions.recovery import orphans
from coordination.transactions.stores.tables import Transaction
from examples.bank.totals import settled_total
from tests.support.deadlines import within
from tests.support.stack import COMMANDS, Stack
from tests.support.waiting import pass_time, until

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
    pytest.mark.cases(newest="rabbitmq"),
]


@pytest.fixture(params=["redis", "rabbitmq"])
def stack(
    request: pytest.FixtureRequest, process_environment: dict[str, str], servers: Servers
) -> Iterator[Stack]:
    """Provide workers and a sweeper on one broker."""
    environment = {**process_environment, "BROKER": request.param}
    if request.param == "rabbitmq":
        environment["RABBITMQ_URL"] = request.getfixturevalue("rabbitmq_url")
    running = Stack(servers, environment)
    running.start("prepare", "finish", "sweep")
    try:
        yield running
    finally:
        running.stop()


@pytest.mark.cases(ci=1)
def test_workers_vote_commit_abort_and_finish(stack: Stack) -> None:
    def outcomes() -> Counter[str | None]:
        finished = Transaction.objects.filter(ended_at__isnull=False)
        return Counter(finished.values_list("outcome", flat=True))

    stack.run("load", ("manage.py", "demo", "--rate", "20", "--accounts", "20"))
    until(
        lambda: outcomes() >= Counter(committed=20, aborted=1),
        "20 transactions committed and one aborted",
        within_s=80,
    )
    stack.halt("load")
    until(
        lambda: not Transaction.objects.filter(ended_at__isnull=True).exists(),
        "every transaction ended",
    )

    assert set(outcomes()) == {"committed", "aborted"}
    assert settled_total().conserved
    assert not any(orphans.prepared(using) for using in orphans.aliases())


@pytest.mark.alone
def test_idle_rabbitmq_worker_shuts_down_promptly(
    process_environment: dict[str, str], rabbitmq_url: str, tmp_path: Path
) -> None:
    log = tmp_path / "log"
    with log.open("w") as file:
        worker = subprocess.Popen(
            [sys.executable, *COMMANDS["finish"]],
            env=process_environment
            | {"BROKER": "rabbitmq", "RABBITMQ_URL": rabbitmq_url, "LOG_LEVEL": "DEBUG"},
            stdout=file,
            stderr=file,
        )
    try:
        until(lambda: " ready." in log.read_text(), "it is ready", within_s=90)
        pass_time(1)  # so that it is idle
        worker.terminate()
        # Otherwise it notices the signal five seconds after it was ready. The time to exit after
        # that depends on the machine.
        with within(3, slack_s=0):
            until(lambda: "Closing Hub" in log.read_text())
        assert worker.wait(60) == 0
    finally:
        worker.kill()
        worker.wait()

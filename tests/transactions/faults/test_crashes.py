"""kill -9 at every failpoint under load: all transactions end and the accounts balance."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.db import connections

from config.servers import Servers
from coordination.base.observer.records import Verdict, Violation
from coordination.transactions.stores.tables import Transaction
from tests.support.transactions import receipt_participants
from tests.support.transactions.crashes.crash_run import EVERY_KILL, CrashRun, Kill, sample
from tests.support.waiting import until

pytestmark = [
    pytest.mark.alone,
    pytest.mark.timeout(600),
    pytest.mark.django_db(transaction=True, databases=["default", "bank_a", "bank_b"]),
]
SEED = 20261123


@pytest.fixture
def run(
    request: pytest.FixtureRequest,
    servers: Servers,
    process_environment: dict[str, str],
    tmp_path: Path,
) -> Iterator[CrashRun]:
    broker = request.param
    environment = {**process_environment, "BROKER": broker}
    if broker == "rabbitmq":
        environment["RABBITMQ_URL"] = request.getfixturevalue("rabbitmq_url")
    running = CrashRun(servers, environment, tmp_path)
    try:
        running.start()
        yield running
    finally:
        running.stop()
        connections.close_all()


def concluded_verdict():
    return Verdict.objects.filter(name="atomicity", state__in=["HOLDS", "VIOLATED"]).first()


def check(run: CrashRun, kills: tuple[Kill, ...]) -> None:
    run.perform(kills)
    took_s = run.settle()
    ended = Transaction.objects.filter(ended_at__isnull=False).count()
    print(f"{len(kills)} kills, {ended} transactions, all ended {took_s:.1f} s after the last")
    unaudited = Transaction.objects.filter(audited_at__isnull=True)
    until(lambda: not unaudited.exists(), "every transaction audited")
    # A restart of the database starts a re-audit, which takes several steps after a long run.
    verdict = until(concluded_verdict, "the re-audit ends")

    assert run.left_prepared() == []
    assert run.conserved()
    for kind, databases in receipt_participants.KINDS.items():
        assert receipt_participants.owed(kind)
        assert all(
            receipt_participants.found(using, kind) == receipt_participants.owed(kind)
            for using in databases
        )
    assert list(Violation.objects.values_list("gid", "kind", "sentence")) == []
    assert (verdict.state, verdict.reason) == ("HOLDS", "")
    assert not Transaction.objects.exclude(heuristic="").exists()


@pytest.mark.soak
@pytest.mark.parametrize("run", ["redis"], indirect=True)
def test_killing_any_process_at_any_step_keeps_accounts_balanced(run: CrashRun) -> None:
    kills = list(EVERY_KILL)
    random.Random(SEED).shuffle(kills)

    check(run, tuple(kills))

    assert run.never_hit() == set()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("run", ["redis", "rabbitmq"], indirect=True)
def test_sampled_kills_keep_accounts_balanced(run: CrashRun) -> None:
    check(run, sample(SEED, 10))

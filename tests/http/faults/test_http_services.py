"""Transfers between a service and a local database, with lost responses and crashes."""

import random
import signal

from django.conf import settings as django_settings

from coordination import distributed_transaction
from coordination.connections import http
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.stores.tables import Transaction
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.databases import WITH_LEDGERS
from tests.support.http.example_service import (
    ExampleServiceProcess,
    called,
    expire,
    routed_service,
    started_service,
    sweep,
)
from tests.support.transactions import ledger

__all__ = ["routed_service", "started_service"]

pytestmark = WITH_LEDGERS

TRANSFERS = 40
FAULTS = ("none", "loss", "losses", "kill", "freeze", "refusal", "broke")


def move(cents: int, local: int) -> str:
    tx = distributed_transaction("move", deadline=30, wait=False)
    tx.enlist("far.add", account="a", cents=-cents)
    tx.enlist("test.a.add", cents=local)
    return tx.submit()


def disturb(fault: str, service: ExampleServiceProcess, proxy: LosingProxy) -> None:
    if fault == "loss":
        proxy.lose(1)
    elif fault == "losses":
        proxy.lose(3)
    elif fault == "kill":
        service.kill()
    elif fault == "freeze":
        service.signal(signal.SIGSTOP)


def heal(fault: str, service: ExampleServiceProcess, proxy: LosingProxy) -> None:
    proxy.lose(0)
    if fault == "kill":
        service.start()
    elif fault == "freeze":
        service.signal(signal.SIGCONT)


def test_money_is_conserved_under_lost_responses_and_crashes(
    service: ExampleServiceProcess,
) -> None:
    seed = random.randrange(2**32)
    print(f"seed {seed}")
    chance = random.Random(seed)
    with LosingProxy(service.port) as proxy:
        with called(service.url.replace(str(service.port), str(proxy.port)), timeout=0.3):
            gids = [_transfer(chance, service, proxy) for _ in range(TRANSFERS)]
        http.close_idle()
    with called(service.url):
        sweep()

    rows = Transaction.objects.filter(gid__in=gids)
    assert {row.ended_at is not None for row in rows} == {True}, seed
    assert {row.heuristic for row in rows} == {""}, seed
    assert len(set(rows.values_list("outcome", flat=True))) == 2, "both ends have to occur"
    cents, held = service.cents()
    assert (cents + ledger.amount("bank_a"), held) == (200, 0), seed
    assert (ledger.prepared("bank_a"), set(service.states())) == ([], {"committed", "cancelled"})
    AtomicityAuditor("default", node=django_settings.COORDINATION["NODE"]).step()
    assert ledger.execute("default", "SELECT count(*) FROM concord_violation") == [(0,)]


def _transfer(chance: random.Random, service: ExampleServiceProcess, proxy: LosingProxy) -> str:
    """Run one transfer under one fault, which is healed before or after a sweep."""
    fault = chance.choice(FAULTS)
    cents = chance.randint(-3, 3) or 1
    disturb(fault, service, proxy)
    gid = move(10_000 if fault == "refusal" else cents, -500 if fault == "broke" else cents)
    if chance.random() < 0.5:
        heal(fault, service, proxy)
        sweep()
        return gid
    if chance.random() < 0.5:
        expire(gid)
    sweep()
    heal(fault, service, proxy)
    sweep()
    return gid

"""The bank's load while its databases go away and come back."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from django.db import connections

from config.servers import Servers
from coordination.transactions.recovery import sweeper
from examples.bank.databases import ALIASES
from examples.bank.load import Load
from examples.bank.seed_data import seed
from examples.bank.statistics import LoadResult, LoadSample
from examples.bank.totals import settled_total
from tests.support.examples.bank_worker import bank_worker
from tests.support.management.sweep_loops import run_orphan_scans

pytestmark = pytest.mark.django_db(databases=["default", *ALIASES], transaction=True)


@pytest.fixture
def healing(process_environment: dict[str, str], tmp_path: Path) -> Iterator[None]:
    """Run a worker and a sweeper until no branch is prepared, which would block the next test."""
    stop = threading.Event()

    threads = [threading.Thread(target=sweeper.run, args=(stop,))]
    threads += [threading.Thread(target=run_orphan_scans, args=(stop, it)) for it in ALIASES]
    for thread in threads:
        thread.start()
    try:
        with bank_worker(process_environment, tmp_path / "worker.log"):
            yield
            connections.close_all()
            settled_total(wait=30)
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def test_a_load_outlives_an_outage_and_no_money_is_lost(servers: Servers, healing: None):
    seed(20)
    committed = threading.Event()

    def note(answer: LoadSample) -> None:
        if answer.result is LoadResult.COMMITTED:
            committed.set()

    with Load(rate=50, threads=4, accounts=20, deadline=5, on_sample=note) as load:
        assert committed.wait(60)
        servers.restart("postgresql")
        committed.clear()
        assert committed.wait(30)
    connections.close_all()  # this thread's were closed by the server

    assert load.in_flight == 0
    assert load.statistics().results[LoadResult.FAILED] == 0
    assert settled_total(wait=30).conserved

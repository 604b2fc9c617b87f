"""The bank's transfers in plain `atomic()`."""

from contextlib import suppress
from random import Random

import pytest
from django.core.management import CommandError, call_command

from examples.bank import transfers
from examples.bank.books import DeclinedError
from examples.bank.databases import ALIASES
from examples.bank.load import Load
from examples.bank.seed_data import seed
from examples.bank.statistics import LoadResult
from examples.bank.totals import settled_total, total
from examples.bank.transaction_mix import BankOperation, choose
from tests.support.transactions.block.writes import list_databases
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(databases=["default", *ALIASES], transaction=True)


@pytest.fixture
def bank(settings):
    list_databases(settings, "default", *ALIASES, PARTICIPANTS=[])
    seed(4)


def test_every_operation_conserves_the_total(bank):
    moved_money = set()
    for number in range(40):
        choice = choose(Random(number), accounts=4)
        before = total()
        with suppress(DeclinedError):
            transfers.run(choice)
        assert total().conserved, choice
        if total() != before:
            moved_money.add(choice.operation)

    assert moved_money == set(BankOperation) - {BankOperation.BALANCE}


def test_decline_in_the_second_database_rolls_back_the_first(bank):
    before = total()

    with pytest.raises(DeclinedError, match="unknown account 99"):
        transfers.send_payment(2, 99, 100)

    assert total() == before


def test_load_mostly_uses_atomic_and_counts_declines_as_aborts(bank):
    samples = []
    with Load(rate=50, threads=1, accounts=4, on_sample=samples.append):
        until(lambda: len(samples) >= 100, "the load has run", within_s=60)

    plain = [sample for sample in samples if sample.gid is None]
    assert len(samples) / 2 < len(plain) < len(samples)
    assert {sample.result for sample in plain} == {LoadResult.COMMITTED, LoadResult.ABORTED}
    assert settled_total().conserved


def test_suite_runs_without_the_setting_and_without_the_crash(settings, client):
    assert "ATOMIC_DATABASES" not in settings.COORDINATION
    assert client.post("/demo/crash").status_code == 404
    with pytest.raises(CommandError, match="DEMO_ATOMIC"):
        call_command("visitor_transfer")

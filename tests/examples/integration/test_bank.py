"""The bank under load: real transactions over both databases, in this process."""

import threading
from collections.abc import Callable
from random import Random

import pytest
from django.conf import LazySettings

from examples.bank.databases import ALIASES
from examples.bank.load import Load
from examples.bank.seed_data import seed
from examples.bank.statistics import LoadResult, LoadSample
from examples.bank.totals import settled_total
from examples.bank.transaction_mix import choose

pytestmark = pytest.mark.django_db(databases=["default", *ALIASES], transaction=True)

ACCOUNTS = 20


@pytest.fixture(autouse=True)
def inline(settings: LazySettings):
    """Run the bank's participants in the load's own threads."""
    settings.COORDINATION = settings.COORDINATION | {"PARTICIPANTS": []}
    seed(ACCOUNTS)


class Samples:
    """Collects the samples of a load, so that a test can wait for one."""

    def __init__(self, enough: Callable[[list[LoadSample]], bool]) -> None:
        self.seen: list[LoadSample] = []
        self._enough = enough
        self._reached = threading.Event()

    def __call__(self, answer: LoadSample) -> None:
        self.seen.append(answer)
        if self._enough(self.seen):
            self._reached.set()

    def wait(self) -> None:
        assert self._reached.wait(60), f"only {len(self.seen)} answers: {self.seen[-3:]}"


def test_load_conserves_the_total_and_some_transactions_abort():
    # A slow machine skips transactions, so the seed does not determine which of them abort.
    answers = Samples(
        lambda seen: len(seen) >= 150 and any("insufficient" in (a.reason or "") for a in seen)
    )
    load = Load(rate=100, threads=4, seed=3, accounts=ACCOUNTS, on_sample=answers)
    with load:
        answers.wait()
    results = load.statistics().results

    assert load.in_flight == 0
    assert set(results) == {LoadResult.COMMITTED, LoadResult.ABORTED}
    assert any(reason.endswith("insufficient funds") for reason in load.statistics().reasons)
    assert settled_total().conserved


def test_money_moves():
    answers = Samples(lambda seen: sum(a.result is LoadResult.COMMITTED for a in seen) >= 20)
    with Load(rate=100, threads=2, accounts=ACCOUNTS, on_sample=answers):
        answers.wait()

    assert {part.cents for part in settled_total().sums} != {ACCOUNTS * 50_000}


def test_each_transaction_of_a_seed_is_offered_once_whatever_the_threads():
    answers = Samples(lambda seen: len(seen) >= 50)
    with Load(rate=200, threads=4, seed=9, accounts=ACCOUNTS, on_sample=answers):
        answers.wait()
    offered = {answer.index: answer.operation for answer in answers.seen}

    assert len(offered) == len(answers.seen)
    assert offered == {
        index: choose(Random(f"9:{index}"), accounts=ACCOUNTS).operation for index in offered
    }


def test_late_transactions_are_skipped_and_counted():
    answers = Samples(lambda seen: seen[-1].index > len(seen))
    load = Load(rate=5000, threads=1, accounts=ACCOUNTS, on_sample=answers)
    with load:
        answers.wait()

    assert load.statistics().missed > 0
    assert load.statistics().completed == len(answers.seen)


def test_a_stopped_load_keeps_its_statistics():
    answers = Samples(lambda seen: len(seen) >= 3)
    with Load(rate=100, threads=1, accounts=ACCOUNTS, on_sample=answers) as load:
        answers.wait()
    first, second = load.statistics(), load.statistics()

    assert first == second
    assert first.seconds > 0


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    "wrong",
    [{"rate": 0}, {"rate": float("nan")}, {"rate": -1}, {"threads": 0}, {"accounts": 1}],
)
def test_invalid_load_options_are_rejected(wrong):
    (name,) = wrong
    with pytest.raises(ValueError, match=f"^{name} must be "):
        Load(**{"rate": 1, "threads": 1} | wrong)

"""A random program has the same result on two databases as with plain Django on one.

`PROPERTY_SEED` selects other programs.
"""

import os
import secrets

import pytest
from django.db import connections

from coordination import queue
from tests.support.transactions.block import programs
from tests.support.transactions.block.programs import ExplicitRun, PlainRun, Run, written
from tests.support.transactions.block.writes import (
    PAIRS,
    assert_audited,
    four_ledgers,
    list_databases,
    on_each_pair,
)
from tests.support.transactions.branch_modes import LITE
from tests.support.transactions.ledger import execute, sweep_prepared

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

SOAK_BATCHES = [
    pytest.param(range(first, first + 250), id=f"from_{first}", marks=pytest.mark.soak)
    for first in range(250, 2750, 250)
]
#: The bodies of outermost blocks that a small sample of random programs is unlikely to have.
RARE = {
    "query_after_raw_error": [written("swallowed_raw", 0), written("write", 1)],
    "savepoint_after_raw_error": [
        written("swallowed_raw", 0),
        written("swallow", 1, written("manual_savepoint", 1)),
        written("get_rollback", 1),
    ],
    "atomic_after_refused_save": [
        written("swallowed_raw", 0),
        written("swallowed_duplicate", 1),
        written("atomic", 0),
    ],
    "block_after_refused_save": [
        written("swallowed_raw", 0),
        written("swallowed_duplicate", 1),
        written("distributed_atomic", 1),
    ],
}


@pytest.fixture
def single(pair, four_ledgers):
    """Create each side's table in its database of `pair`, and both in the yielded aliases."""
    aliases = ["default" if "default" in pair else pair[0]] * 2
    tables = {*enumerate(pair), *enumerate(aliases)}
    for side, using in tables:
        programs.create_table(using, side)
    yield aliases
    for side, using in tables:
        if using != LITE:
            sweep_prepared(using)
            execute(using, f"DROP TABLE side_{side}")


@pytest.fixture
def compare(pair, single, numbers, settings, request):
    def compare_results(run_class, *, listed, without=frozenset()):
        if LITE in pair:
            without |= programs.NEED_ONE_ENGINE
        seed = f"{os.environ.get('PROPERTY_SEED', '0')} {request.node.name}"
        name = f"test:{secrets.token_hex(6)}"
        queues = [queue(name, using=store) for store in ("database", "redis")]
        cases = []
        for number in numbers:
            program = programs.generate(f"{seed} {number}", without=without)
            messages = queues[number % 2]
            cases.append((program, messages, PlainRun(single, messages).result_of(program)))
        list_databases(settings, *listed)

        for number, (program, messages, expected) in zip(numbers, cases, strict=True):
            closed = [(), pair, (), pair[:1], (), pair[1:], ()][number % 7]
            for using in closed:
                connections[using].close()
            result = run_class(pair, messages).result_of(program)
            assert result == expected, f"program {number}, closed {closed}:\n{program}"
        assert_audited()

    return compare_results


@pytest.mark.cases(ci=1)
@on_each_pair
@pytest.mark.parametrize("numbers", [pytest.param(range(60), id="first"), *SOAK_BATCHES])
def test_listed_databases_behave_as_one(pair, compare):
    compare(Run, listed=pair)


@pytest.mark.cases(ci=1)
@on_each_pair
@pytest.mark.parametrize("numbers", [pytest.param(range(20), id="first"), *SOAK_BATCHES])
def test_databases_of_an_explicit_block_behave_as_one(compare):
    compare(ExplicitRun, listed=(), without=programs.NEED_SETTING)


@pytest.mark.parametrize("pair", [PAIRS["default_last"]], ids=["default_last"])
@pytest.mark.parametrize("body", RARE.values(), ids=RARE)
def test_rare_program(body, pair, single, settings):
    program = written("atomic", 0, *body)
    messages = queue("unused", using="database")
    expected = PlainRun(single, messages).result_of(program)
    list_databases(settings, *pair)

    assert Run(pair, messages).result_of(program) == expected

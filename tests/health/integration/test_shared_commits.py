"""A listed database that cannot share a commit is a problem, even before a block fails."""

import pytest

from coordination.health.api import read_health
from coordination.health.types import Cause
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions.block.writes import list_databases
from tests.support.transactions.ledger import execute

pytestmark = WITH_LEDGERS

BOTH = ["default", "bank_a"]


def problems():
    found = read_health(fresh=True).problems
    return [problem for problem in found if problem.cause is Cause.COMMIT_UNSUPPORTED]


def test_a_database_without_the_tables(settings):
    list_databases(settings, *BOTH)
    execute("bank_a", "ALTER TABLE concord_barrier RENAME TO hidden")
    try:
        (problem,) = problems()
    finally:
        execute("bank_a", "ALTER TABLE hidden RENAME TO concord_barrier")

    assert (problem.subject, problem.status) == ("bank_a", "down")
    assert problem.command.endswith("migrate --database=bank_a")
    assert problems() == []


@pytest.mark.parametrize(("unable", "subjects"), [(BOTH, ["bank_a"]), (["bank_a"], [])])
def test_only_one_database_may_be_unable_to_prepare(settings, unable, subjects):
    list_databases(settings, *BOTH, NEVER_PREPARE=unable)

    assert [problem.subject for problem in problems()] == subjects

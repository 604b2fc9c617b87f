"""A serialization conflict at the commit reaches only the caller, as it does in one database."""

import logging

import pytest
from django.db import OperationalError, transaction

from coordination import distributed_atomic
from tests.support.databases import WITH_LEDGERS
from tests.support.transactions.block.writes import add, elsewhere, visible
from tests.support.transactions.ledger import execute

pytestmark = [*WITH_LEDGERS, pytest.mark.cases(oldest=1)]

BOTH = ("bank_a", "bank_b")


def read_all_and_write(using, row):
    execute(using, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
    execute(using, "SELECT sum(amount) FROM ledger")
    execute(using, "INSERT INTO ledger (id, amount) VALUES (%s, 0)", row)


@pytest.mark.parametrize("using", BOTH)
@pytest.mark.parametrize("is_coordinated", [False, True])
def test_conflict_is_raised_and_not_logged(using, is_coordinated, request, caplog):
    if is_coordinated:
        request.getfixturevalue("through_coordinator")

    @transaction.atomic(using)
    def commit_first():
        read_all_and_write(using, 902)

    with pytest.raises(OperationalError, match="serialize"), distributed_atomic(*BOTH):
        read_all_and_write(using, 901)
        add(*BOTH)
        elsewhere(commit_first)

    assert visible(*BOTH) == [100, 100]
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []

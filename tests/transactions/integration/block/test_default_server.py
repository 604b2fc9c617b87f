"""A block whose coordinator's PostgreSQL has the default `max_prepared_transactions = 0`."""

import pytest

from coordination import counter, distributed_atomic, queue
from tests.support.transactions.block.writes import add, assert_audited, recorded, visible
from tests.support.transactions.ledger import execute, ledgers

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("level", "form"), [("READ COMMITTED", "last"), ("SERIALIZABLE", "pivot")])
def test_coordinators_database_decides_by_its_own_commit(plain_queues, level, form):
    emails = queue("emails", using=plain_queues)
    emails.publish("first")
    with ledgers():
        with distributed_atomic("default", "bank_a") as tx:
            execute("default", f"SET TRANSACTION ISOLATION LEVEL {level}")
            add("default", "bank_a")
            tx.publish(emails, "second")
            tx.add("sold", 1, using=plain_queues)

        assert visible("default", "bank_a") == [101, 101]
    assert (emails.stats().ready, counter("sold", using=plain_queues).get()) == (2, 1)
    assert recorded().get().branches.get(participant="concord.atomic:default").form == form
    assert_audited()

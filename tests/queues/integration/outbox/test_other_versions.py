"""Outbox rows that another version of Concord wrote."""

import secrets

import pytest
from django.db import transaction

from coordination import queue
from coordination.queues.outbox import relay
from coordination.queues.outbox.tables import OutboxMessage
from tests.support.databases import ALIASES
from tests.support.queues.consumption import drained
from tests.support.queues.outbox import committed_and_killed, make_due, rows

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def test_unreadable_rows_do_not_block_others() -> None:
    q = queue(f"test:{secrets.token_hex(4)}", using="redis")

    def written(**otherwise: object) -> None:
        with transaction.atomic():
            id_ = q.publish("newer")
            OutboxMessage.objects.filter(message=id_).update(**otherwise)

    written(store="of tomorrow")
    written(given={"lanes": 3})
    written(outgoing={"id": "1", "body": "1", "headers": "{}", "lane": 3})
    committed_and_killed(lambda: q.publish("mine"))
    make_due()
    assert relay.relay_all() == 1
    assert [each.body for each in drained(q)] == ["mine"]
    assert all(error for *_, error in rows())

"""Operator actions on queues are recorded with their actor, reason and result."""

import secrets

import pytest

from coordination import queue
from coordination.queues import operations
from coordination.queues.bulk import runner
from coordination.queues.bulk.steps import STEP_SIZE
from coordination.queues.bulk.tables import BulkAction, BulkState
from coordination.queues.observe.pipeline import make_sampler
from coordination.queues.operations import BulkRequest, QueueRef
from dashboard.format.links import message_url
from dashboard.format.timestamps import now_ms
from dashboard.queues import detail_queries as query
from tests.support.dashboard.users import signed_in, viewer
from tests.support.databases import ALIASES
from tests.support.queues.observation import (
    _django_db_helper,
    message,
    observe,
)

__all__ = ["_django_db_helper"]

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=ALIASES),
    pytest.mark.usefixtures("emptied"),
]
BY = {"actor": "m.keller", "reason": "the address book was empty"}


def test_multi_step_operation_is_counted_whole(any_store: str) -> None:
    q = queue("a")
    q.publish_many(range(2 * STEP_SIZE + 5))
    place = QueueRef(store=any_store, name="a")
    wanted = BulkRequest(
        op=secrets.token_hex(8), verb=BulkAction.PURGE, place=place, at_most=2 * STEP_SIZE + 5
    )
    operations.start_bulk(wanted, within_s=0, **BY)
    while runner.advance_all():
        observe()
    observe()

    assert operations.get_bulk(wanted.op).state == BulkState.DONE
    make_sampler().step()
    found = query.queue_detail(f"{any_store} a", now_ms())
    assert found is not None
    assert found.row.missing == 0
    assert [each.done for each in found.related.sweeps] == [2 * STEP_SIZE + 5]


@pytest.mark.cases(ci=1)
def test_single_message_actions_appear_in_its_history(any_store: str) -> None:
    q = queue("a", max_attempts=1)
    ids = q.publish_many(range(3))
    for each in q.reserve(batch=3):
        each.reject(error="550 no such user")
    observe()
    letters = QueueRef(store=any_store, name="a.dlq")
    assert operations.requeue(QueueRef(store=any_store, name="a"), ids[0], **BY)
    assert operations.discard(letters, ids[1], **BY)
    assert operations.move(letters, ids[2], to="b", **BY)
    observe()

    assert (message(ids[0], queue="a").state, message(ids[0], queue="a").attempts) == ("waiting", 0)
    assert message(ids[1], queue="a.dlq").state == "purged"
    assert message(ids[2], queue="b").source == "a.dlq"
    make_sampler().step()
    found = query.queue_detail(f"{any_store} a", now_ms())
    assert found is not None
    assert (found.related.dead_letters.count, found.row.missing) == (0, 0)
    page = signed_in(viewer()).get(message_url(any_store, ids[1])).content.decode()
    assert "Purged" in page
    assert "by m.keller: the address book was empty" in page

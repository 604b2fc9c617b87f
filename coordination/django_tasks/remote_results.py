"""Returns a success or a rejection to the sender of a task that ACCEPT_FROM has admitted.

The two share only the store, so the result travels in a queue. It is published before the task's
ack: a sweeper that finds the task's message gone therefore finds the result.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from hashlib import blake2b
from typing import Any, Final

from coordination.connections.django_db.orm_isolation import read_committed
from coordination.django_tasks import result_changes, results, value_encoding
from coordination.django_tasks.core.transitions import TaskEvent
from coordination.django_tasks.framework import InvalidTask
from coordination.django_tasks.row_encryption import converted
from coordination.django_tasks.tables import TaskRow
from coordination.queues.api import Queue, queue
from coordination.queues.stores.backends import queue_store
from coordination.runtime import accepted_work
from coordination.runtime.datetimes import for_orm
from coordination.security.encryption import decrypt_json
from coordination.security.project_identity import ProjectIdentity, own_identity

REPLY_TO: Final = "reply_to"
"""The key of the result queue's name, in the call of a row that the other project has inserted."""
REJECTIONS_SUFFIX: Final = ".rejected"
"""Rejections have their own queue, in which the releases from 0.7.0 on expect them."""
BATCH: Final = 100


def queue_name(sender: ProjectIdentity) -> str:
    """Return the name of the queue in which `sender` receives results."""
    digest = blake2b(f"{sender.node},{sender.database}".encode(), digest_size=6)
    return f"task-results.{digest.hexdigest()}"


def send(row: TaskRow, store: str) -> None:
    """Publish the return value of another project's task."""
    assert row.started_at is not None
    value = value_encoding.decode(converted(row, "value", decrypt_json))
    body = {
        "id": row.pk,
        "value": value_encoding.encode(value),
        "workers": row.workers,
        "started_at": row.started_at.astimezone(UTC).isoformat(),
    }
    with accepted_work.finishing():
        _queue(row.call[REPLY_TO], store).publish(body)


def send_rejection(row: TaskRow, store: str, error: InvalidTask) -> None:
    """Publish why this project does not run the first message of another project's task."""
    rejections = _queue(row.call[REPLY_TO] + REJECTIONS_SUFFIX, store)
    with accepted_work.finishing():
        rejections.publish({"id": row.pk, "why": str(error)})


def receive(store: str, *, using: str) -> bool:
    """Save the results that have arrived. Return False if another sweeper still holds some."""
    result_queues = _own_queues(store)
    for source in result_queues:
        save = _save_rejection if source.name.endswith(REJECTIONS_SUFFIX) else _save_success
        while deliveries := source.reserve(BATCH):
            for delivery in deliveries:
                save(delivery.body, using)
                delivery.ack()
    return not any(source.stats().held for source in result_queues)


def _queue(name: str, store: str) -> Queue:
    # Without a dead-letter queue, a result outlasts any outage of the receiver's database.
    return queue(name, using=store, dead_letter=None)


def _own_queues(store: str) -> list[Queue]:
    own = own_identity()
    # A process that could not reach its database has sent tasks without that part.
    names = {queue_name(own), queue_name(own._replace(database=""))}
    names |= {name + REJECTIONS_SUFFIX for name in names}
    return [_queue(name, store) for name in names.intersection(queue_store(store).names())]


def _save_rejection(body: Mapping[str, Any], using: str) -> None:
    with read_committed(using):
        for row in result_changes.lock([body["id"]], TaskEvent.ABANDON, using=using):
            if not row.retries:
                results.add_error(row, InvalidTask, body["why"])
                result_changes.end([row], TaskEvent.ABANDON, body["why"], using=using)


def _save_success(body: Mapping[str, Any], using: str) -> None:
    started_at = for_orm(datetime.fromisoformat(body["started_at"]))
    results.succeed(
        TaskRow(id=body["id"]),
        body["value"],
        using=using,
        workers=body["workers"],
        started_at=started_at,
        last_attempted_at=started_at,
    )

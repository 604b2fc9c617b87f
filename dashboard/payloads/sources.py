"""Reads the values that the page of a transaction, lock, message, cache or task shows masked."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from coordination.caches.observe.records import CacheRecord
from coordination.celery_outbox.operator.failures import read_traceback
from coordination.django_tasks import progress
from coordination.django_tasks.configured_backends import task_backends
from coordination.django_tasks.operator.details import find_task, task_values
from coordination.locks.observe.records import LockRecord
from coordination.queues import operations
from coordination.queues.observe.records import MessageRecord
from coordination.queues.operations import QueueRef
from coordination.queues.stores.message_encryption import readable_error
from coordination.security import failures
from coordination.security.redaction import shown_as
from coordination.transactions.observe.records import TransactionRecord
from coordination.translatable import Text

from ..celery_tasks.details import find_celery_task
from ..database import records_alias
from ..event_log.queries import transaction_events
from ..format.links import cache_url, lock_key_url, message_url
from ..package import reverse_page
from ..queues.detail_queries import locate_message
from ..queues.message_content import masked_body, readable_body

Values = Iterator[tuple[str, Any]]
"""The label and the unmasked content of each value."""


@dataclass(frozen=True, slots=True)
class PayloadSource:
    """Describes how to read the application data of one kind of object without masking secrets.

    Given an object's name, `read` yields its values and `url` returns the URL of its page.
    """

    list_title: Text
    list_route: str
    url: Callable[[str], str]
    read: Callable[[str], Values]


def _failures(object_type: str, name: str) -> Values:
    for failure in failures.recent(object_type, name):
        yield failure.step, failure.texts["traceback"] or failure.texts["error"]


def _cache(alias: str) -> Values:
    for record in CacheRecord.objects.using(records_alias()).filter(key=alias):
        yield from _failures("cache", record.name)


def _transaction(gid: str) -> Values:
    for event in transaction_events(gid):
        data = event.decrypted_data()
        for branch in data.get("branches", ()):
            label = _("Arguments of branch {seq}, {participant}").format_map(branch)
            yield label, branch.get("args")
        if "value" in data.get("result", ()):
            yield _("Result of branch {seq}").format_map(data), data["result"]["value"]
        yield _("Reason"), data.get("reason")
        yield _("Error"), data.get("error")
    # The record outlives the events.
    for record in TransactionRecord.objects.using(records_alias()).filter(gid=gid):
        yield _("Reason"), record.reason
        for branch in record.branches:
            yield _("Reason"), branch.get("reason")
            yield _("Error"), branch.get("error")
    yield from _failures("transaction", gid)


def _lock(key: str) -> Values:
    for record in LockRecord.objects.using(records_alias()).filter(key=key):
        for claim in (*record.holders, *record.waiters):
            yield _("Metadata of {owner}").format(owner=claim.get("owner")), claim.get("metadata")
    yield from _failures("lock", key)


def _message(name: str) -> Values:
    store, message_id, holder = _split(name)
    rows, _stored = locate_message(store, message_id, holder)
    for row in rows:
        queue = QueueRef(store=store, name=row.queue)
        if row.is_in_queue and (stored := operations.find_message(queue, message_id)):
            yield _("Body"), shown_as(masked_body(stored.body), readable_body(stored.body))
            yield _("Headers"), dict(stored.headers)
            yield _("Error"), readable_error(stored.error or "")
    records = MessageRecord.objects.using(records_alias())
    for record in records.filter(message=message_id, key__in=[row.key for row in rows]):
        for error in (record.error, *(step.get("error") for step in record.life)):
            yield _("Error"), readable_error(error or "")
    yield from _failures("message", f"{store} {message_id}")


def _split(name: str) -> tuple[str, str, str]:
    """Split a message's name into its store's alias, its id and its queue, which is optional."""
    store, message_id, queue = (*name.split(" ", 2), "", "")[:3]
    return store, message_id, queue


def _message_url(name: str) -> str:
    store, message_id, queue = _split(name)
    return message_url(store, message_id, queue=queue)


def _task(result_id: str) -> Values:
    if (stored := find_task(task_backends(), result_id)) is not None:
        values = task_values(stored)
        yield _("Positional arguments"), values.args
        yield _("Keyword arguments"), values.kwargs
        yield _("Return value"), values.value
        if (report := progress.of_row(stored)) is not None:
            yield _("Progress"), values.text(report.note)
        for error in reversed(stored.errors):
            yield error["exception_class_path"], values.text(error["traceback"])


def _celery_task(task_id: str) -> Values:
    task = find_celery_task(task_id)
    for stored in task.failed_runs():
        yield _("Traceback"), read_traceback(stored) or ""
    if arguments := task.arguments():
        yield _("Positional arguments"), arguments.args
        yield _("Keyword arguments"), arguments.kwargs


SOURCES: Final[Mapping[str, PayloadSource]] = {
    "transaction": PayloadSource(
        gettext_lazy("Transactions"),
        "transactions",
        lambda gid: reverse_page("transaction", gid),
        _transaction,
    ),
    "lock": PayloadSource(gettext_lazy("Locks"), "locks", lock_key_url, _lock),
    "cache": PayloadSource(gettext_lazy("Caches"), "caches", cache_url, _cache),
    "message": PayloadSource(gettext_lazy("Queues"), "queues", _message_url, _message),
    "task": PayloadSource(
        gettext_lazy("Task results"),
        "task-results",
        lambda result_id: reverse_page("task-result", result_id),
        _task,
    ),
    "celery_task": PayloadSource(
        gettext_lazy("Celery tasks"),
        "celery-tasks",
        lambda task_id: reverse_page("celery-task", task_id),
        _celery_task,
    ),
}

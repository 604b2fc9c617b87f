"""Shrinks Concord's time limits for one call, while set-up and checks keep generous ones."""

import gc
import inspect
from contextlib import contextmanager
from pkgutil import resolve_name

import pytest

from coordination.connections.django_db import database, lost_sessions
from coordination.security.audit import repository as audit_repository

#: Every store's DEADLINE. The odd value identifies the attributes that hold a copy of it.
GENEROUS_MS = 20_250
GENEROUS_S = GENEROUS_MS / 1000
#: Limits on one request that no setting changes. A name's suffix gives the unit.
REQUEST_LIMITS = (
    "coordination.connections.django_db.deadlines.STATEMENT_MS",
    "coordination.connections.django_db.database.CALL_DEADLINE_MS",
    "coordination.connections.django_db.row_waits.ROW_WAIT_MS",
    "coordination.connections.sqlite.django_file.DJANGO_TIMEOUT_MS",
    "coordination.connections.celery.broker.TIMEOUT_S",
    "coordination.caches.client.delete_on_commit.COMMIT_WAIT_MS",
    "coordination.base.portable_sql.DEADLINE_MS",
    "coordination.celery_outbox.sweeper.surroundings.TIMEOUT_S",
    "coordination.celery_outbox.worker.broker_reports.TIMEOUT_S",
    "coordination.health.monitor.COLD_WAIT_S",
    "coordination.health.tracker.DEADLINE_MS",
    "coordination.metrics.queries.DEADLINE_MS",
    "coordination.base.observer.feed.DEADLINE_MS",
    "coordination.queues.stores.rabbitmq.publisher.INSPECT_DEADLINE_MS",
    "coordination.transactions.deciding.sessions.REQUEST_S",
    "coordination.transactions.stores.postgresql.store.FINISH_DEADLINE_MS",
    "coordination.transactions.observe.branch_evidence.DEADLINE_MS",
    "coordination.transactions.branches.xa_attempt.DECIDED_STATEMENT_MS",
)
#: The time that a call, and its session, get after the deadline.
GRACE_LIMITS = (
    "coordination.runtime.deadlines.CLEANUP_S",
    "coordination.runtime.shutdown.DRAIN_S",
    "coordination.transactions.branches.self_deadlock.SERVER_GRACE_MS",
    "coordination.transactions.branches.tcc.DECIDED_IDLE_MS",
    "coordination.transactions.branches.xa_attempt.DECIDED_IDLE_MS",
    "coordination.runtime.waits.CLEANUP_MS",
    "coordination.runtime.waits.LAST_TRY_MS",
    "coordination.connections.thread_pools.GRACE_S",
    "coordination.connections.postgresql.joined_call.SERVER_FIRST_S",
    "coordination.connections.django_db.lost_sessions.SILENCE_MS",
    "coordination.transactions.client.supervision.GRACE_MS",
)
#: Seconds for which a lost caller keeps others waiting.
RECOVERY_LIMITS = {
    "coordination.caches.client.delete_on_commit.MARK_MS": 0.5,
    "coordination.caches.client.write_back.flusher.LEASE_MS": 0.5,
    "coordination.caches.client.write_back.flusher.RENEW_S": 0.1,
    "coordination.connections.read_only_sessions.KEEP_S": 0,
    "coordination.locks.client.acquisition.WAITER_TTL_MS": 1,
    "coordination.locks.client.lease_renewal.RELEASE_RETRY_S": 0.02,
    "coordination.locks.continuations.repository.CLAIM_TTL_S": 0.5,
    "coordination.locks.continuations.repository.RESEND_S": 0.5,
    "coordination.queues.bulk.runner.BACKOFF_MS": 0.02,
    "coordination.queues.outbox.relay.BACKOFF_MS": 0.02,
    "coordination.queues.stores.rabbitmq.delivered_messages.IDLE_S": 1,
}


def set_limit(patch, path, seconds):
    module, _, name = path.rpartition(".")
    patch.setattr(resolve_name(module), name, _in_unit(name, seconds))


def find_deadlines():
    """Return each object and attribute that holds a store's deadline."""
    return [
        (each, name)
        for each in gc.get_objects()
        if str(type(each).__module__).startswith("coordination.")
        for name in (*getattr(each, "__dict__", ()), *getattr(each, "__slots__", ()))
        if name.endswith(("_ms", "_s")) and getattr(each, name, None) == _in_unit(name, GENEROUS_S)
    ]


@contextmanager
def shortened(deadlines, seconds, *, only_grace):
    """Give each limit `seconds` during the block. `deadlines` is from `find_deadlines`."""
    with pytest.MonkeyPatch.context() as patch:
        for path in GRACE_LIMITS:
            set_limit(patch, path, seconds)
        if only_grace:
            yield
            return
        for path in REQUEST_LIMITS:
            set_limit(patch, path, seconds)
        patch.setattr(audit_repository, "_deadline_ms", lambda *_: round(seconds * 1000))
        for _, function in inspect.getmembers(database, inspect.isfunction):
            if (function.__kwdefaults__ or {}).get("deadline_ms"):
                patch.setitem(function.__kwdefaults__, "deadline_ms", round(seconds * 1000))
        try:
            _set_all(deadlines, seconds)
            yield
        finally:
            _set_all(deadlines, GENEROUS_S)


@contextmanager
def no_periodic_requests():
    """Leave the search for lost sessions to the second caller, so that the requests stay alike."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lost_sessions, "is_due", lambda using: False)
        yield


def _set_all(deadlines, seconds):
    for each, name in deadlines:
        object.__setattr__(each, name, _in_unit(name, seconds))  # some of them are frozen


def _in_unit(name, seconds):
    return round(seconds * 1000) if name.lower().endswith("_ms") else seconds

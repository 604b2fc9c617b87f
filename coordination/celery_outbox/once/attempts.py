"""One transaction of a `@once` function with its inbox record."""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from celery import signals
from celery.exceptions import Ignore, Retry
from django.core.exceptions import ImproperlyConfigured
from django.db.transaction import TransactionManagementError

from coordination.celery_outbox.core.states import CRASHES_MAX
from coordination.celery_outbox.message_runs import MessageRun
from coordination.celery_outbox.once import record_keys, results
from coordination.celery_outbox.once.record_keys import OnceKeys
from coordination.celery_outbox.once.results import OnceOutcome
from coordination.celery_outbox.row_sql import TABLE
from coordination.celery_outbox.sending import transactions
from coordination.connections.django_db import database, tenants
from coordination.connections.django_db.introspection import has_table
from coordination.exceptions import HandlerCrashed
from coordination.failpoints import hit
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import Claim
from coordination.queues.inbox.transaction import InboxTransaction
from coordination.routers import migrate_advice

_running: Final = ContextVar[tuple["OnceAttempt", ...]]("concord_once_attempts", default=())


class OnceAttempt(InboxTransaction):
    """Runs a task's function, unless it has committed or another run is at work."""

    commit_failpoint = "celery.once.before"

    def __init__(
        self, keys: OnceKeys, call: Callable[[], Any], *, task: Any, run: MessageRun, using: str
    ) -> None:
        is_outermost = not database.in_transaction(using)
        super().__init__(keys.own, using=using, name=task.name, has_commit_hook=is_outermost)
        self.keys = keys
        self._tenants = tenants.current()
        self._is_leftover = bool(self._tenants) and not record_keys.has_switched(
            run.inherited_tenants
        )
        self._call = call
        self._task = task
        self._run = run
        self._using = using
        self.request = task.request
        self.retries = self.request.retries or 0
        self.has_started = False
        self.has_retried = False
        self.has_ended = False
        """Whether the function has an outcome."""
        self.raised_retry: Retry | None = None
        self.outcome = OnceOutcome()
        """How the function has ended, in this attempt or in the one that has committed."""

    def run(self) -> None:
        """Run the transaction. Raises TransactionManagementError if the function has broken it."""
        if not has_table(self.using, TABLE):  # which came with the inbox's column for results
            raise ImproperlyConfigured(
                f"@once keeps its records in database {self.using!r}, which lacks Concord's "
                f"current tables. {migrate_advice(self.using)}"
            )
        super().run()
        if self.is_committed:
            hit("celery.once.after")
        elif self.has_started and not self.has_retried:
            raise TransactionManagementError(
                f"The task {self.name} returned, but its transaction on {self.using!r} was "
                "rolled back. Catch a database error only around an inner atomic() block."
            )

    def _claim_record(self) -> Claim:
        claim, self.key = record_keys.claim(
            self.keys, using=self.using, is_leftover=self._is_leftover
        )
        if claim is Claim.DONE:
            self.outcome = results.load(self.key, task=self._task, using=self.using)
        return claim

    def _work(self) -> bool:
        if self._run.crashes >= CRASHES_MAX:
            raise HandlerCrashed(
                f"The process of the task {self.name} has died {self._run.crashes} times, so "
                "it is not started again. Check the worker's memory and its log."
            )
        self.has_started = True
        token = _running.set((*_running.get(), self))
        try:
            self.outcome = OnceOutcome(self._call())
        except Ignore as ignore:
            self.outcome = OnceOutcome(ignore=ignore)
        except Retry as retry:
            self.raised_retry = retry
            raise
        finally:
            _running.reset(token)
        self.has_ended = True
        self.has_retried |= isinstance(self.outcome.value, Retry)
        return not self.has_retried

    def _prepare_commit(self) -> None:
        if self._is_leftover or record_keys.has_switched(self._tenants):
            # A duplicate would begin in whichever schema an earlier task has left selected.
            self.key = record_keys.share(self.keys, using=self.using)
        if self.outcome.ignore is not None or results.is_wanted(self._task):
            results.save(self.key, self.outcome, task=self._task, using=self.using)
        if self.request.is_eager:  # it has no message that could return
            repository.shorten_in_session([self.key], using=self.using)
        # A replacement commits with the record, because a duplicate would not send it.
        waiting = self._run.continuations
        waiting[:] = [task for task in waiting if not transactions.save(task, self._using)]


def is_running(keys: OnceKeys) -> bool:
    """Return whether the caller is inside the function of this task, in any schema."""
    return any(attempt.keys.shared == keys.shared for attempt in _running.get())


@signals.before_task_publish.connect(dispatch_uid=__name__)
def _notice_retry(headers: Any = None, **_: Any) -> None:
    """Notice `retry(throw=False)`, after which a committed record would cancel the retry."""
    for attempt in _running.get():
        is_same_task = headers and headers.get("id") == attempt.request.id
        if is_same_task and (headers.get("retries") or 0) > attempt.retries:
            attempt.has_retried = True

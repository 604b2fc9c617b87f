"""Runs a handler in one database transaction with its message's inbox record (`atomic=True`)."""

import logging
import time
from collections.abc import Callable
from contextlib import ExitStack
from contextvars import ContextVar
from typing import Final
from uuid import UUID

from django.db import Error as DjangoError
from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError

from coordination import conf
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db import transaction_events
from coordination.connections.django_db.deadlines import atomic_with_commit_deadline
from coordination.connections.django_db.introspection import has_table
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.connections.error_origins import has_unknown_outcome
from coordination.connections.sqlite.revocable_transaction import RevocableTransaction
from coordination.exceptions import CoordinationError, NotSupportedByStore
from coordination.failpoints import hit
from coordination.kernel.timestamps import to_us
from coordination.queues.client import op_ids
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.delivery import Delivery, identity_of, message_of
from coordination.queues.client.handler_failures import capture_after_success
from coordination.queues.client.postponement import postpone_for, postpone_unstarted
from coordination.queues.core.attempt_rules import may_commit
from coordination.queues.core.resent_ids import original_of
from coordination.queues.inbox import repository
from coordination.queues.inbox.repository import Claim
from coordination.queues.inbox.tables import InboxRecord
from coordination.queues.inbox.transaction import InboxTransaction
from coordination.routers import migrate_advice
from coordination.runtime import clock
from coordination.security.tracebacks import error_text

logger = logging.getLogger(__name__)

STALE_LEASES: Final = 3
"""After how many visibility timeouts the transaction of an attempt that lost its lease is ended."""
COMMIT_WAIT_S: Final = 3.0
COMMIT_POLL_S: Final = 0.1
RUNNING_ELSEWHERE: Final = "The transaction of an earlier attempt is still open."
MAY_HAVE_COMMITTED: Final = (
    "Concord 0.7 has committed a message with this id, and did not record its body. Redrive this "
    "message if it is another one, or else delete it."
)

handler_database: Final = ContextVar[str | None]("concord_handler_database", default=None)
"""The database of the running atomic handler. Its event loop and `to_thread()` inherit this."""


def require_inbox(using: str) -> None:
    """Raise NotSupportedByStore if the database is reachable but has no inbox table."""
    try:
        is_migrated = has_table(using, InboxRecord._meta.db_table)
    except DjangoError:
        is_migrated = True  # the consumer waits for the database
    if not connections[using].in_atomic_block:
        connections[using].close()  # this thread would keep it for good
    if not is_migrated:
        raise NotSupportedByStore(
            f"Database {using!r} has no concord_inbox table, which atomic= needs. "
            f"{migrate_advice(using)}",
            store=using,
        )


def key_of(delivery: Delivery) -> UUID:
    """Return the key of the message's inbox record."""
    return repository.key_of(delivery.queue.name, identity_of(delivery))


def run_once(
    attempt: HandlerAttempt, work: Callable[[], object], *, using: str, name: str = ""
) -> bool:
    """Commit `work`'s writes unless the message has taken effect. Return whether it now has.

    Otherwise the writes are rolled back, and either this raises or the message is settled: `work`
    has nacked or rejected it, or could not start, in which case the attempt does not count.

    `name` labels a commit that several databases share.
    """
    delivery = attempt.delivery
    atomic = _HandlerTransaction(attempt, work, using=using, name=name or delivery.queue.name)
    try:
        atomic.run()
    except Exception as error:
        if atomic.claim is None:
            postpone_unstarted(
                attempt, f"The inbox of database {using!r} failed: {error_text(error)}"
            )
            reconnect_after(error, using=using)
            connections[using].close()
        elif atomic.is_committed:
            capture_after_success(error, delivery, step="on_commit hook")
        else:
            found = _claim_after_lost_reply(delivery, error, using) if atomic.wants_commit else None
            if found is not Claim.DONE:
                postpone_for(attempt, error, atomic=using, is_commit_pending=found is Claim.BUSY)
                raise
            atomic.is_committed = True
            capture_after_success(error, delivery, step="commit")  # its hooks may not have run
    if atomic.is_committed:
        hit("queue.atomic.after")
        return True
    return _conclude_uncommitted(attempt, atomic.claim, using)


def _conclude_uncommitted(attempt: HandlerAttempt, claim: Claim | None, using: str) -> bool:
    """End an attempt that has committed nothing. Return whether its message has taken effect."""
    delivery = attempt.delivery
    if claim is Claim.DONE:
        logger.info("%r has already taken effect; skipping it", delivery)
        return True
    if claim is Claim.BUSY:
        is_running_elsewhere(delivery, using=using)
        attempt.postpone(RUNNING_ELSEWHERE)
    elif claim is Claim.AMBIGUOUS:
        delivery.reject(error=MAY_HAVE_COMMITTED)
    elif may_commit(attempt.progress.state):
        raise TransactionManagementError(
            f"The handler returned, but its transaction on {using!r} was rolled back. Catch a "
            "database error only around an inner atomic() block."
        )
    return False


def find_commit(attempt: HandlerAttempt, *, using: str) -> Claim:
    """Ask the inbox whether the message of an attempt that was cut off has taken effect.

    Return BUSY if that stays unknown, because a commit is in progress or the database is down.
    """
    if attempt.is_uncommitted:
        return Claim.NEW  # its session may outlive it, but can no longer commit
    give_up_at = clock.monotonic() + COMMIT_WAIT_S
    while True:
        try:
            claim = _try_claim(attempt.delivery, using)
        except DATABASE_ERRORS as error:
            reconnect_after(error, using=using)
            claim = Claim.BUSY
        if claim is not Claim.BUSY or clock.monotonic() >= give_up_at:
            return claim
        time.sleep(COMMIT_POLL_S)


def is_running_elsewhere(delivery: Delivery, *, using: str) -> bool:
    """Return whether an earlier attempt is still in its transaction, and end that if it is old.

    Its consumer has lost the lease. It may be about to commit, or be frozen or cut off for good.
    """
    if clock.monotonic() >= delivery.trusted_until:
        return False  # the other attempt may be the later one
    limit_ms = STALE_LEASES * delivery.queue.declared.visibility_ms
    return end_attempt(delivery, older_than_ms=limit_ms, using=using)


def end_attempt(delivery: Delivery, *, older_than_ms: int = 0, using: str) -> bool:
    """Like `repository.end_attempt`, but log an outage and return False."""
    try:
        return repository.end_attempt(key_of(delivery), older_than_ms=older_than_ms, using=using)
    except CoordinationError as error:
        logger.warning("Could not look for an open transaction of %r: %s", delivery, error)
        return False


def _claim(delivery: Delivery, using: str) -> Claim:
    ttl_ms, published_us = conf.current().op_id_ttl_ms, to_us(delivery.published_at)
    # After OP_ID_TTL, the same op id publishes a new message with the same message id.
    replaces_us = published_us - ttl_ms * 1000 if op_ids.is_derived(delivery.id) else -1
    claim = repository.claim(
        key_of(delivery), published_us=published_us, replaces_us=replaces_us, using=using
    )
    if clock.monotonic() > delivery.trusted_until + ttl_ms / 1000:
        return Claim.BUSY  # this process was frozen for so long that a record may have expired
    if claim is Claim.NEW and message_of(delivery).may_have_committed:
        earlier_key = repository.key_of(delivery.queue.name, original_of(delivery.id))
        if repository.exists(earlier_key, using=using):
            return Claim.AMBIGUOUS
    if claim is Claim.NEW and (original_key := message_of(delivery).original_key):
        # The original returns too if its consumer died between the copy and the ack.
        key = repository.key_of(delivery.queue.name, original_key)
        return Claim.DONE if repository.exists(key, using=using) else claim
    return claim


def _claim_after_lost_reply(delivery: Delivery, error: Exception, using: str) -> Claim | None:
    """Ask the inbox about a commit with an unknown outcome. Return None for any other commit."""
    if not has_unknown_outcome(error):
        return None
    try:
        reconnect_after(error, using=using)
        return _try_claim(delivery, using)
    except DATABASE_ERRORS:
        return Claim.BUSY  # the next delivery asks again


def _try_claim(delivery: Delivery, using: str) -> Claim:
    with atomic_with_commit_deadline(using):
        claim = _claim(delivery, using)
        transaction.set_rollback(True, using=using)
    return claim


class _HandlerTransaction(InboxTransaction):
    """The transaction of an atomic handler, which a timeout or a nack keeps from committing."""

    commit_failpoint = "queue.atomic.before"

    def __init__(
        self, attempt: HandlerAttempt, handler: Callable[[], object], *, using: str, name: str
    ) -> None:
        super().__init__(key_of(attempt.delivery), using=using, name=name)
        self._attempt = attempt
        self._handler = handler

    def _claim_record(self) -> Claim:
        return _claim(self._attempt.delivery, self.using)

    def _work(self) -> bool:
        connection = connections[self.using]
        cleanup = ExitStack()
        self._attempt.set_uncommitted(True)

        def revoke_on_timeout(joined: BaseDatabaseWrapper) -> None:
            if joined.vendor == "sqlite":
                revocable = RevocableTransaction(joined.connection)
                cleanup.callback(revocable.close)
                self._attempt.on_timeout(revocable.revoke)

        if (group := transaction_events.group_of(connection)) is not None:
            group.call_on_join(revoke_on_timeout)
        with cleanup:
            revoke_on_timeout(connection)
            cleanup.callback(handler_database.reset, handler_database.set(self.using))
            self._handler()
        return may_commit(self._attempt.progress.state)

    def _confirm_commit(self) -> bool:
        self._attempt.set_uncommitted(False)  # first, so that a timeout either sees this or is seen
        return may_commit(self._attempt.progress.state)

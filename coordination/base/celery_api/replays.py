"""Records the signed messages that have been handled, so that a replay does nothing.

Op ids are not enough. A call that was refused at first, such as the acquire of a busy lock, stores
no result, and every renewal has an effect.

A message is recorded after its task has run, so that the broker can still redeliver it if the
worker dies. Until then, only the op id makes a copy harmless.
"""

import hashlib
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, Protocol

from celery.exceptions import Ignore
from django.core.exceptions import ImproperlyConfigured

from coordination import conf, registry
from coordination.connections.database_errors import DATABASE_ERRORS
from coordination.connections.django_db.deadlines import statement_deadline
from coordination.connections.django_db.lifecycle import reconnect_after
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.kernel.reprs import short_repr
from coordination.kernel.signed_envelopes import SKEW_MS_MAX, Envelope
from coordination.runtime import clock

logger = logging.getLogger(__name__)

PRUNE_EVERY: Final = 256
PRUNE_ROWS: Final = 900
"""One in `PRUNE_EVERY` calls deletes up to this many expired rows, so no process has to."""


class ReplayRecord(Protocol):
    """Remembers whether one signed task message has been handled."""

    def start(self) -> bool:
        """Return True if the message has not been handled before, so that its task may run."""

    def finish(self) -> None:
        """Record that the message has been handled."""


class RedisReplayRecord:
    """Remembers in an expiring Redis key that one signed task message has been handled."""

    def __init__(self, alias: str, id_: str, *, ttl_ms: int) -> None:
        self._store = registry.redis_store(alias)
        self._key = f"concord:{{{conf.current().node}}}:handled:{id_}"
        self._ttl_ms = ttl_ms

    def start(self) -> bool:
        """Return True if Redis has no record that the message was handled, so its task may run."""
        return not self._store.call("EXISTS", self._key)

    def finish(self) -> None:
        """Record in Redis that the message has been handled."""
        self._store.call("SET", self._key, 1, "PX", self._ttl_ms)


class DatabaseReplayRecord:
    """Remembers in the coordinator's database that one signed task message has been handled."""

    def __init__(self, using: str, id_: str, *, ttl_ms: int) -> None:
        from coordination.base.celery_api.tables import HandledCall  # which needs `django.setup()`

        self._using = using
        self._rows = HandledCall.objects.using(using)
        self._id = id_
        self._ttl_ms = ttl_ms

    def start(self) -> bool:
        """Return True if the message has no row, so that its task may run."""
        with self._statements():
            return not self._rows.filter(id=self._id).exists()

    def finish(self) -> None:
        """Insert the message's row."""
        now_ms = clock.time_ms()
        row = self._rows.model(id=self._id, expires_ms=now_ms + self._ttl_ms)
        with self._statements():
            self._rows.bulk_create([row], ignore_conflicts=True)
            if int(self._id, 16) % PRUNE_EVERY == 0:
                expired = self._rows.filter(expires_ms__lt=now_ms).values_list("id", flat=True)
                self._rows.filter(id__in=list(expired[:PRUNE_ROWS])).delete()

    @contextmanager
    def _statements(self) -> Iterator[None]:
        try:
            with statement_deadline(self._using):
                yield
        except (*DATABASE_ERRORS, ImproperlyConfigured) as error:
            reconnect_after(error, using=self._using)
            raise StoreUnavailable(str(error), store=self._using) from error


def message_id(envelope: Envelope) -> str:
    """Return a signed message's id: a hash of its sender and nonce, so senders cannot collide."""
    text = f"{envelope.sender}\n{envelope.nonce}"
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:32]


def run_once[T](envelope: Envelope, run: Callable[[], T], *, is_own: bool) -> T:
    """Return the result of `run`, unless the message has been handled before.

    In that case raise Celery's Ignore, which leaves the first response in place and sends no
    callback. If the records cannot be read, raise StoreUnavailable for another service's message.
    The project's own still runs, because its store may be up, and it would otherwise be lost.
    """
    record = _record_of(envelope, is_own=is_own)
    label = f"message {short_repr(envelope.nonce, 40)} from {envelope.sender!r}"
    try:
        is_new = record.start()
    except CoordinationError as error:
        problem = f"Could not check whether {label} is a replay: {error}"
        if not is_own:
            raise StoreUnavailable(problem) from error
        logger.warning("%s", problem)
        return run()
    if not is_new:
        logger.warning("Ignored %s for %s, because it was handled before.", label, envelope.task)
        raise Ignore
    result = run()
    try:
        record.finish()
    except CoordinationError as error:
        logger.warning("Could not record %s, so a replay would not be detected: %s", label, error)
    return result


def _record_of(envelope: Envelope, *, is_own: bool) -> ReplayRecord:
    settings = conf.current()
    if is_own:  # its message never expires
        ttl_ms = settings.op_id_ttl_ms
    else:  # another worker's clock may be behind this one
        ttl_ms = max(0, envelope.expires_ms - clock.time_ms()) + SKEW_MS_MAX
    if (alias := settings.transactions.mailbox) is not None:
        return RedisReplayRecord(alias, message_id(envelope), ttl_ms=ttl_ms)
    return DatabaseReplayRecord(settings.transactions.using, message_id(envelope), ttl_ms=ttl_ms)

"""Records the signed messages that have been handled, so that a replay does nothing.

Op ids are not enough. A call that was refused at first, such as the acquire of a busy lock, stores
no result, and every renewal has an effect.

A message is recorded after its task has run, so that the broker can still redeliver it if the
worker dies. Until then, only the op id makes a copy harmless.
"""

import hashlib
import logging
from collections.abc import Callable
from typing import Protocol

from celery.exceptions import Ignore

from coordination import conf, registry
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable
from coordination.kernel.reprs import short_repr
from coordination.kernel.signed_envelopes import SKEW_MS_MAX, Envelope
from coordination.runtime import clock, upcalls

logger = logging.getLogger(__name__)


class ReplayRecord(Protocol):
    """Remembers whether one signed task message has been handled, until the message expires."""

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


def message_id(envelope: Envelope) -> str:
    """Return a signed message's id: a hash of its sender and nonce, so senders cannot collide."""
    text = f"{envelope.sender}\n{envelope.nonce}"
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:32]


def run_once[T](envelope: Envelope, run: Callable[[], T]) -> T:
    """Return the result of `run`, unless the message has been handled before.

    In that case raise Celery's Ignore, which leaves the first response in place and sends no
    callback. Raises StoreUnavailable if the store that records handled messages cannot be read.
    """
    record = _record_of(envelope)
    label = f"message {short_repr(envelope.nonce, 40)} from {envelope.sender!r}"
    try:
        is_new = record.start()
    except OutcomeUnknown as error:
        raise StoreUnavailable(f"Could not check whether {label} is a replay: {error}") from error
    if not is_new:
        logger.warning("Ignored %s for %s, because it was handled before.", label, envelope.task)
        raise Ignore
    result = run()
    try:
        record.finish()
    except CoordinationError as error:
        logger.warning("Could not record %s, so a replay would not be detected: %s", label, error)
    return result


def _record_of(envelope: Envelope) -> ReplayRecord:
    settings = conf.current()
    # Another worker's clock may be behind this one.
    ttl_ms = max(0, envelope.expires_ms - clock.time_ms()) + SKEW_MS_MAX
    if (alias := settings.transactions.mailbox) is not None:
        return RedisReplayRecord(alias, message_id(envelope), ttl_ms=ttl_ms)
    record: ReplayRecord = upcalls.lock_replay_record(message_id(envelope), ttl_ms)
    return record

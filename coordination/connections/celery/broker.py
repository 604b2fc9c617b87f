"""Concord's own connections to Celery's broker. Each call ends in time, and messages are confirmed.

kombu has no timeout for a whole operation, and it blocks for good on a frozen RabbitMQ. Each call
therefore runs in a background thread, which the caller stops waiting for. A call never starts to
publish after that. The connections of the project's Celery app are neither used nor changed.
"""

import atexit
import queue
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar, copy_context
from functools import cache, partial
from typing import Any, Final, NamedTuple, cast

from amqp.exceptions import MessageNacked, NotFound
from kombu import Connection, Producer, compression, serialization

from coordination import runtime
from coordination.connections.celery import addresses as celery_addresses
from coordination.connections.celery import encoding as celery_encoding
from coordination.connections.celery import refusals as celery_refusals
from coordination.connections.celery.refusals import FinalRefusal
from coordination.exceptions import CoordinationError, OutcomeUnknown, StoreUnavailable, Unroutable
from coordination.runtime import clock, deadlines, isolated_run

TIMEOUT_S = 5.0
"""The longest time for one call, from connecting to the confirm."""
CONNECTIONS_MAX: Final = 10
"""The most calls at a time. A call that the caller has abandoned counts until it ends."""
IDLE_S = 1.0
"""How long a thread waits for another call before it ends."""
BLOCKED_S = 60.0
"""How long a connection that RabbitMQ has blocked waits for the end of the alarm."""
PIPELINE_MAX = 100
"""The most messages that go to Redis in one round trip."""
_SERVER: Final = "The Celery broker"
_ALARM: Final = "RabbitMQ blocks publishers, because it is short of memory or disk space"


class BrokerMessage(NamedTuple):
    """An encoded body, and the options of kombu's `Producer.publish`, including `mandatory`."""

    body: Any
    options: Mapping[str, Any]


class BrokerReply(NamedTuple):
    """The broker's reply to several messages."""

    errors: Sequence[CoordinationError | None]
    """For each message, None if the broker has confirmed it."""
    copies: int
    """How often the messages may have arrived."""


_collected: Final = ContextVar[list[BrokerMessage]]("concord_publications")


def collect(publish: Callable[[], object]) -> BrokerMessage:
    """Return the message that `publish` passes to a `Broker`, instead of publishing it."""
    found: list[BrokerMessage] = []
    context = copy_context()
    context.run(_collected.set, found)
    context.run(publish)
    (publication,) = found
    return publication


class CallThreads:
    """Up to `CONNECTIONS_MAX` threads that run blocking calls. An idle one serves the next call."""

    def __init__(self) -> None:
        self._reset()
        self._threads = [
            runtime.BackgroundThread("concord-broker", self._serve, has_work=self._has_work)
            for _ in range(CONNECTIONS_MAX)
        ]
        runtime.register(reset=self._reset, pause=self._wake_all)

    def _reset(self) -> None:
        self._waiting: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        self._unfinished: set[Callable[[], None]] = set()

    def submit(self, job: Callable[[], None]) -> None:
        """Run `job` in a thread. Raises RuntimeError if none can start; `job` may still run."""
        runtime.check_fork()
        self._unfinished.add(job)
        self._waiting.put(job)
        # One thread for each job, so that no job waits behind one that hangs.
        for thread in self._threads[: len(self._unfinished)]:
            thread.start()

    def _wake_all(self) -> None:
        for thread in self._threads:
            if thread.is_running:
                self._waiting.put(lambda: None)

    def _has_work(self) -> bool:
        return not self._waiting.empty()

    def _serve(self) -> None:
        # gevent's patching replaces both, but this thread must not use the replacements.
        waiting, unfinished = self._waiting, self._unfinished
        is_last = False
        while not is_last:
            try:
                job = waiting.get(timeout=IDLE_S)
            except queue.Empty:
                return
            is_last = runtime.pausing()
            try:
                job()
            finally:
                unfinished.discard(job)


class BoundedCall:
    """One call to a blocking client library, which runs in another thread."""

    def __init__(self, server: str, timeout_s: float | None = None) -> None:
        self._server = server
        self._until = deadlines.cap(clock.monotonic() + (timeout_s or TIMEOUT_S))
        self._mutex = runtime.mutex()
        self._replies: queue.SimpleQueue[tuple[Any, Exception | None]] = queue.SimpleQueue()
        self.writes = 0
        """How often the broker may have received the call's messages."""

    @property
    def left_s(self) -> float:
        """The seconds for which the caller will still wait."""
        return max(0.0, self._until - clock.monotonic())

    def run[T](self, work: Callable[[], T], *, threads: CallThreads) -> T:
        """Return the result of `work`, which runs once one of the `threads` is free.

        Raises StoreUnavailable, Unroutable, or OutcomeUnknown if a message may have arrived.
        """
        if not self.left_s:
            raise self._error(TimeoutError("the deadline has passed"))
        try:
            threads.submit(partial(self._work, work))
            result, error = self._replies.get(timeout=self.left_s)
        except queue.Empty:
            result, error = None, TimeoutError("timed out")
        except RuntimeError as no_thread:
            result, error = None, no_thread
        finally:
            with self._mutex:
                self._until = 0.0
        if error is not None:
            raise self._error(error) from error
        return result  # type: ignore[no-any-return]

    def finish(self, result: object, error: Exception | None = None) -> None:
        """Reply to the caller, who then does not wait for the rest of `work`, its clean-up."""
        self._replies.put((result, error))

    def begin_write(self) -> None:
        """Count a write that is about to begin. Raises TimeoutError if the caller has left."""
        with self._mutex:
            if not self.left_s:
                raise TimeoutError("timed out")
            self.writes += 1

    def _work(self, work: Callable[[], object]) -> None:
        if not self.left_s:
            return
        try:
            self.finish(work())
        except Exception as error:  # noqa: BLE001 - each broker's client has its own errors
            self.finish(None, error)

    def _error(self, error: Exception) -> CoordinationError:
        return _translate(error, self._server, may_have_arrived=bool(self.writes))


def _translate(error: Exception, server: str, *, may_have_arrived: bool) -> CoordinationError:
    reason = (str(error) or type(error).__name__).rstrip(".")
    translated: CoordinationError
    if isinstance(error, FinalRefusal):
        translated = type(error)(f"{server}: {reason}.", reason=reason)
        translated.error_name = error.error_name
    elif may_have_arrived:
        translated = OutcomeUnknown(f"{server} did not confirm: {reason}.", reason=reason)
    else:
        kind = Unroutable if isinstance(error, Unroutable) else StoreUnavailable
        translated = kind(f"{server}: {reason}.", reason=reason)
    translated.__cause__ = error
    return translated


class _Session:
    """One connection to the broker. It is used by one thread at a time."""

    def __init__(self, template: Any) -> None:
        self.is_blocked = False
        self.is_stale = False
        """Whether the broker has refused a message, so that all must be declared again."""
        self._producer: Any = None
        self._pipeline: Any = None
        self._frame_bytes = celery_encoding.FRAME_BYTES
        self._kind = template.get_transport_cls().driver_type
        # A silent broker must leave time for the others in a list of failover URLs.
        connect_s = min(template.connect_timeout or TIMEOUT_S, TIMEOUT_S / (len(template.alt) or 1))
        options = {
            "redis": {
                "socket_timeout": TIMEOUT_S,
                "socket_connect_timeout": connect_s,
                "retry_on_timeout": False,
            },
            "amqp": {
                "confirm_publish": True,
                "on_blocked": lambda *_: setattr(self, "is_blocked", True),
                "on_unblocked": lambda *_: setattr(self, "is_blocked", False),
            },
        }.get(self._kind, {})
        self.connection: Any = template.clone(
            connect_timeout=connect_s, transport_options=template.transport_options | options
        )

    def open(self) -> None:
        """Connect, with one attempt for each failover URL."""
        others = max(0, len(self.connection.alt) - 1)
        self.connection.ensure_connection(max_retries=others, interval_start=0, interval_step=0)
        channel = self.connection.default_channel
        self._producer = Producer(channel, auto_declare=False)
        if self._kind == "amqp":
            # Unlike the option `read_timeout`, this also works under gevent and within a frame.
            self.connection.connection.sock.settimeout(TIMEOUT_S)
            self._frame_bytes = self.connection.connection.frame_max
        elif self._kind == "redis":
            # Only now, because this imports redis-py.
            from coordination.connections.celery.pipelines import PublishPipeline

            channel.Client = _reusing_clients(channel.Client)
            self._pipeline = PublishPipeline(channel)

    def ping(self) -> None:
        """Wait for any reply of the broker, if it is Redis or RabbitMQ."""
        if self._kind == "redis":
            self._pipeline.send([], pings=True, before_write=lambda: None)
        elif self._kind == "amqp":
            self._producer.channel.basic_qos(0, 0, False)  # which is its default

    def publish(
        self, call: BoundedCall, messages: Sequence[BrokerMessage], pings: bool
    ) -> list[CoordinationError | None]:
        """Declare the messages' queues, publish the messages, and wait for the broker's confirm.

        Return the error of each message. If all have failed, this may raise one instead.
        """
        if self._kind == "redis":
            return self._publish_to_redis(call, messages, pings)
        (message,) = messages
        writes = call.writes
        try:
            self._declare(message)
            if pings:
                self.ping()
            call.begin_write()
            self._send(message)
        except MessageNacked as error:
            # Keep the connection: a full quorum queue accepts a new channel's first message.
            nack = celery_refusals.of_nack(error, message.options)
            if isinstance(nack, FinalRefusal) and (outage := self._queue_outage(message)):
                return [_translate(outage, _SERVER, may_have_arrived=True)]
            return [_translate(nack, _SERVER, may_have_arrived=bool(writes))]
        except Exception as error:
            if (refusal := self._refusal(error, message)) is None:
                raise
            call.writes = writes
            raise refusal from None  # py-amqp's error may quote a header
        return [None]

    def _queue_outage(self, message: BrokerMessage) -> Exception | None:
        """Return the error of a message's queue if its node is down, which also causes a nack."""
        self.connection.declared_entities.clear()
        try:
            self._declare(message)
        except self.connection.channel_errors as error:
            self.is_stale = True
            return error if isinstance(error, NotFound) else None
        return None

    def _refusal(self, error: Exception, message: BrokerMessage) -> Exception | None:
        """Return the refusal behind a failed publish, or None unless the message is the cause."""
        # Encoding each message once more beforehand would slow down those that succeed.
        options = message.options
        refusal = celery_refusals.of_encoding(options, self._kind, frame_bytes=self._frame_bytes)
        if refusal is None and self._kind == "amqp":
            return celery_refusals.of_amqp_error(error, options)
        return refusal

    def _publish_to_redis(
        self, call: BoundedCall, messages: Sequence[BrokerMessage], pings: bool
    ) -> list[CoordinationError | None]:
        writes = call.writes
        refusals: dict[int, Exception] = {}
        commands: dict[int, list[Any]] = {}
        for number, message in enumerate(messages):
            try:
                commands[number] = self._redis_commands(message)
            except Exception as error:  # One bad message must not stop the others.
                refusal = self._refusal(error, message)
                if refusal is None and isinstance(error, self.connection.connection_errors):
                    raise
                refusals[number] = refusal or celery_refusals.of_redis_error(error)
        flat = [command for of_message in commands.values() for command in of_message]
        replies = iter(self._pipeline.send(flat, pings=pings, before_write=call.begin_write))
        results: list[CoordinationError | None] = [None] * len(messages)
        for number, of_message in commands.items():
            answered = [(command[0], next(replies)) for command in of_message]
            # The commands that renew a queue's expiry say nothing about the message.
            deliveries = [reply for name, reply in answered if name != "PEXPIRE"]
            errors = [reply for reply in deliveries if reply]
            if errors and len(errors) == len(deliveries):
                refusals[number] = celery_refusals.of_redis_error(errors[0])
            elif errors:
                partly = celery_refusals.of_some_queues(errors[0])
                results[number] = _translate(partly, _SERVER, may_have_arrived=True)
        if len(refusals) == len(messages):
            call.writes = writes
            if not any(isinstance(each, FinalRefusal) for each in refusals.values()):
                raise refusals[0]  # which a new connection may cure
        for number, refusal in refusals.items():
            results[number] = _translate(refusal, _SERVER, may_have_arrived=bool(writes))
        self.is_stale = any(results)
        return results

    def _redis_commands(self, message: BrokerMessage) -> list[Any]:
        if self._declare(message):
            self._pipeline.forget_bindings()
        commands: list[Any] = self._pipeline.record(partial(self._send, message))
        # Redis has no mandatory flag, and kombu would drop the message.
        if message.options["mandatory"] and not commands:
            raise celery_refusals.no_route(message.options)
        return commands

    def _declare(self, message: BrokerMessage) -> bool:
        """Declare what a message needs. Return whether the connection had not declared it all."""
        declared = self.connection.declared_entities
        # kombu makes the same test, but only after copying the entity, which is slow.
        new = [
            entity
            for entity in message.options.get("declare") or ()
            if not (entity.can_cache_declaration and hash(entity) in declared)
        ]
        for entity in new:
            self._producer.maybe_declare(entity)
        return bool(new)

    def _send(self, message: BrokerMessage) -> None:
        own = {"declare": None, "retry": False, "timeout": None, "confirm_timeout": None}
        self._producer.publish(message.body, **{**message.options, **own})

    def close(self, *, is_healthy: bool = False) -> None:
        """Close the connection. Never raises."""
        if self.is_blocked:
            # RabbitMQ does not notice that a blocked connection was closed, so each retry would
            # leave it one more connection and one more copy of the message.
            with suppress(Exception):
                self.connection.drain_events(timeout=BLOCKED_S)
        if self._kind == "amqp" and not is_healthy:
            with suppress(Exception):
                self.connection.collect()  # without the closing handshake
        with suppress(Exception):
            self.connection.release()


def _reusing_clients[T](create: Callable[..., T]) -> Callable[..., T]:
    """Wrap a Redis client class. kombu calls it for each command, and that is slow."""
    clients: dict[object, T] = {}

    def client(*, connection_pool: object, **options: Any) -> T:
        if connection_pool not in clients:
            clients[connection_pool] = create(connection_pool=connection_pool, **options)
        return clients[connection_pool]

    return client


class Broker:
    """A pool of connections to one Celery broker. Thread-safe, and safe after a fork."""

    def __init__(self, template: Any, *, idle_max: int = CONNECTIONS_MAX) -> None:
        """Take the address and the options from `template`, an unopened kombu connection."""
        # This imports the client library before any deadline starts.
        self._is_redis = template.get_transport_cls().driver_type == "redis"
        self._template, self._idle_max = template, idle_max
        self._threads = CallThreads()
        self._reset()
        runtime.register(reset=self._reset)

    def _reset(self) -> None:
        self._idle: list[_Session] = []
        self._busy: set[_Session] = set()

    @property
    def batch_max(self) -> int:
        """The most messages that `publish_all` takes."""
        return PIPELINE_MAX if self._is_redis else 1

    def ping(self) -> None:
        """Raise StoreUnavailable unless the broker answers."""
        self._require_unblocked()
        self._run(BoundedCall(_SERVER), _Session.ping)

    def read[T](self, query: Callable[[Any], T], *, timeout_s: float) -> T:
        """Return the result of `query` on a kombu connection. Raises StoreUnavailable."""
        call = BoundedCall(_SERVER, timeout_s)
        return self._run(call, lambda session: query(session.connection))

    def write[T](self, command: Callable[[Any], T]) -> T:
        """Like `read`, for a command that publishes, which an alarm of RabbitMQ would block."""
        self._require_unblocked()
        return self.read(command, timeout_s=TIMEOUT_S)

    def publish(self, body: Any, *, mandatory: bool, **options: Any) -> None:
        """Publish a message, and return once the broker has confirmed it.

        The options are those of kombu's `Producer.publish`. If a pooled connection breaks, the
        message is sent once more, so it can arrive twice.

        Raises:
            StoreUnavailable: the broker is unreachable, or accepts no messages at all.
            Unroutable: the message was refused, or no queue receives a `mandatory` one. Its
                subclasses in `refusals` say that it must not be sent again.
            OutcomeUnknown: the message was sent, but no confirm arrived in time.
        """
        # Encode here, because an error of the serializer is not an outage of the broker.
        content_type, encoding, body = serialization.dumps(body, options.pop("serializer", None))
        if method := options.pop("compression", None):
            body, options["headers"]["compression"] = compression.compress(body, method)
        options |= {"content_type": content_type, "content_encoding": encoding}
        self.publish_encoded(body, mandatory=mandatory, **options)

    def publish_encoded(self, body: Any, *, mandatory: bool, **options: Any) -> None:
        """Like `publish`, for a body whose `content_type` and `content_encoding` are given."""
        message = BrokerMessage(body, options | {"mandatory": mandatory})
        if (collected := _collected.get(None)) is not None:
            collected.append(message)
        elif error := self.publish_all([message], may_repeat=True).errors[0]:
            raise error

    def publish_all(
        self, messages: Sequence[BrokerMessage], *, may_repeat: bool, extra_s: float = 0.0
    ) -> BrokerReply:
        """Publish up to `batch_max` messages in order. May raise as `publish` does if all fail.

        Args:
            messages: what to publish.
            may_repeat: whether a message that may have arrived is sent again after a pooled
                connection has broken. If not, the broker must answer a ping first, so that an
                outage which has already begun raises StoreUnavailable.
            extra_s: more time than `TIMEOUT_S`, for a large message.
        """
        self._require_unblocked()
        call = BoundedCall(_SERVER, TIMEOUT_S + extra_s)
        errors = self._run(
            call, lambda session: session.publish(call, messages, not may_repeat), may_repeat
        )
        return BrokerReply(errors, copies=call.writes)

    def _require_unblocked(self) -> None:
        runtime.check_fork()
        if any(session.is_blocked for session in list(self._busy)):
            raise StoreUnavailable(f"{_SERVER}: {_ALARM}.", reason=_ALARM)

    def close(self) -> None:
        """Close the idle connections, without waiting long for a silent broker."""
        runtime.check_fork()
        if self._idle:
            with suppress(CoordinationError):
                call = BoundedCall(_SERVER, deadlines.CLEANUP_S)
                call.run(lambda: self._close_idle(are_healthy=True), threads=self._threads)

    def _run[T](
        self, call: BoundedCall, work: Callable[[_Session], T], may_repeat: bool = True
    ) -> T:
        runtime.check_fork()
        serve = partial(self._serve, call, work, may_repeat)
        return cast("T", call.run(serve, threads=self._threads))

    def _serve(
        self, call: BoundedCall, work: Callable[[_Session], object], may_repeat: bool
    ) -> None:
        pooled = self._take_idle()
        session = pooled or _Session(self._template)
        self._busy.add(session)
        try:
            if pooled is None:
                session.open()
            # If connecting took the caller's whole time, the connection serves the next caller.
            reply = (work(session), None) if call.left_s else (None, TimeoutError("timed out"))
        except Exception as error:
            # A pooled connection may have died, or a queue that it declared may have been deleted.
            is_safe = may_repeat or not call.writes
            retry = pooled and is_safe and not session.is_blocked
            if not retry:
                call.finish(None, error)
            self._close_idle()
            session.close()
            self._busy.discard(session)
            if not (retry and call.left_s):
                raise
            self._serve(call, work, may_repeat)
        else:
            self._busy.discard(session)
            is_usable = not session.is_blocked and not session.is_stale
            if is_kept := is_usable and len(self._idle) < self._idle_max:
                self._idle.append(session)
            call.finish(*reply)
            if not is_kept:
                session.close(is_healthy=True)

    def _take_idle(self) -> _Session | None:
        try:
            return self._idle.pop()
        except IndexError:
            return None

    def _close_idle(self, *, are_healthy: bool = False) -> None:
        while session := self._take_idle():
            session.close(is_healthy=are_healthy)


_brokers: dict[tuple[str, ...], Broker] = {}
_is_for_project: Final = ContextVar("concord_is_for_project", default=False)


@contextmanager
def sending_for_project(*, applies: bool) -> Iterator[None]:
    """Mark the block's messages as the project's own, which a test run does not divert."""
    token = _is_for_project.set(applies)
    try:
        yield
    finally:
        _is_for_project.reset(token)


def in_memory() -> Any:
    """Return a kombu connection to the broker that replaces the project's in a test run."""
    return Connection("memory://")


@cache
def _broker_in_memory() -> Broker:
    return Broker(in_memory())


def broker_of(app: Any, *, reading: bool = False) -> Broker:
    """Return this process's pool for a Celery app's broker: for publishing, or for `reading`."""
    if isolated_run.current is not None and not _is_for_project.get():
        return _broker_in_memory()
    key = celery_addresses.settings_key(app, reading=reading)
    if key not in _brokers:
        template = app.connection_for_read() if reading else app.connection_for_write()
        _brokers.setdefault(key, Broker(template, idle_max=app.conf.broker_pool_limit or 0))
    return _brokers[key]


@atexit.register
def _close_all() -> None:
    runtime.check_fork()
    for broker in list(_brokers.values()):
        broker._close_idle()

"""Celery's messages as bytes and options, which can be stored now and published later."""

import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any, Final, Self

from celery.result import task_join_will_block  # type: ignore[attr-defined]
from kombu import Connection, Exchange, Queue, binding, compression, serialization
from kombu.exceptions import DecodeError, EncodeError, OperationalError, SerializerNotInstalled
from kombu.utils import json

from coordination.connections.celery import encoding as celery_encoding
from coordination.connections.celery import json as celery_json
from coordination.connections.celery import routes as celery_routes
from coordination.connections.celery.bindings import FIRST_DELAY_EXCHANGE
from coordination.connections.celery.broker import broker_of
from coordination.connections.celery.deliveries import QUEUE_HEADER
from coordination.connections.celery.encoding import SENDERS_OPTIONS
from coordination.exceptions import CoordinationError
from coordination.runtime import clock

FIRST_TRY_HEADER: Final = "concord_after_failure"
"""Marks the message of a task that has failed before, and starts over."""
EXPIRED_HEADER: Final = "concord_discarded"
"""Marks a message that is sent only to be revoked."""
_LONG_AGO: Final = "2000-01-01T00:00:00+00:00"
_ROUTING_HEADERS: Final = ("x-delay", "CC", "BCC")
"""With these, RabbitMQ keeps a message outside any queue, or copies it to further queues."""

type SizeCheck = Callable[[int], object]


@dataclass(frozen=True, slots=True, kw_only=True)
class EncodedMessage:
    """The arguments of kombu's `publish()`, after the body was serialized and compressed."""

    body: bytes
    options: dict[str, Any]
    declared: tuple[Any, ...]
    """The queues and exchanges to declare first."""
    uncompressed: bytes = field(default=b"", repr=False)
    """Only a message that was never stored has this."""

    @classmethod
    def encode(
        cls, body: Any, options: Mapping[str, Any], *, check_size: SizeCheck | None = None
    ) -> Self:
        """Encode a message as kombu would. Raises its EncodeError.

        `check_size` gets the length of the serialized body, before anything copies that.
        """
        kept = {key: value for key, value in options.items() if key not in SENDERS_OPTIONS}
        kind, encoding, text = serialization.dumps(body, kept.pop("serializer", None))
        if check_size is not None:
            check_size(len(text))
        data = plain = _to_bytes(text, encoding)
        headers = dict(kept.get("headers") or ())
        if method := kept.pop("compression", None):
            data, headers["compression"] = compression.compress(data, method)
        exchange = getattr(kept.get("exchange"), "name", kept.get("exchange")) or ""
        kept.update(
            content_type=kind, content_encoding=encoding, exchange=exchange, headers=headers
        )
        declared = tuple(kept.pop("declare", None) or ())
        return cls(body=data, options=kept, declared=declared, uncompressed=plain)

    @classmethod
    def load(cls, data: bytes) -> Self:
        """Reverse `dump`, without decoding the body. Raises ValueError."""
        head, _, body = data.partition(b"\n")
        options, declared = celery_json.parse_stored(head)
        return cls(body=body, options=options, declared=tuple(map(_load_entity, declared)))

    def dump(self) -> bytes:
        """Return a line of JSON, followed by the body."""
        declared = [_dump_entity(entity) for entity in self.declared]
        try:
            head = json.dumps([self.options, declared])
        except TypeError, ValueError:  # an option that the transport ignores can be any object
            options = {key: value for key, value in self.options.items() if _is_json(value)}
            options["headers"] = {k: v for k, v in self.headers.items() if _is_json(v)}
            head = json.dumps([options, declared])
        return b"%s\n%s" % (head.encode(), self.body)

    @property
    def headers(self) -> dict[str, Any]:
        """The message's headers."""
        headers: dict[str, Any] = self.options["headers"]
        return headers

    @property
    def content_type(self) -> str:
        """The media type of the body's serializer."""
        return str(self.options["content_type"])

    def with_headers(self, headers: Mapping[str, Any]) -> Self:
        """Return the message with these headers instead of its own."""
        # Each call of a task comes here, and `replace()` is slow.
        return type(self)(
            body=self.body,
            options=self.options | {"headers": dict(headers)},
            declared=self.declared,
            uncompressed=self.uncompressed,
        )

    @property
    def task_id(self) -> str:
        """The id of the task. Protocol 1 has it only in the body and as the correlation id."""
        return str(self.headers.get("id") or self.options["correlation_id"])

    @property
    def priority(self) -> int:
        """The message's priority, within the range of any broker."""
        try:
            return min(max(int(self.options.get("priority") or 0), 0), 255)
        except TypeError, ValueError:
            return 0

    @property
    def route(self) -> tuple[object, ...]:
        """The exchange, the routing key and the names of what the message declares."""
        names = (entity.name for entity in self.declared)
        return self.options["exchange"], self.options.get("routing_key"), *names

    def eta_us(self, app: Any) -> int:
        """Return when the task may start, or 0."""
        return _to_us(self.headers.get("eta"), app)

    def expires_us(self, app: Any, queue: str) -> int:
        """Return when the task expires, or its queue drops it, or 0."""
        times = [_to_us(self.headers.get("expires"), app)]
        ttl_ms = celery_routes.message_ttl_ms(app, queue, self.declared)
        if ttl_ms is not None:
            delayed_until_us = self.eta_us(app) if self._is_natively_delayed else 0
            times.append(max(round(clock.time_ms() * 1000), delayed_until_us) + ttl_ms * 1000)
        return min(filter(None, times), default=0)

    def mentions(self, task_id: str) -> bool:
        """Return whether this is that task, or carries it in a chain, a chord or a link."""
        return task_id == self.task_id or task_id.encode() in self.uncompressed

    def only_queue(self, app: Any) -> str:
        """Return the one queue from which a worker will get the message with its headers, or ""."""
        is_protocol_1 = "id" not in self.headers
        if is_protocol_1 or any(name in self.headers for name in _ROUTING_HEADERS):
            return ""
        exchange, key = self.options["exchange"], self.options.get("routing_key") or ""
        return celery_routes.destination(app, exchange, key, self.declared).queue

    def as_first_try(self) -> Self:
        """Return the message with all its retries left, and without a countdown or an expiry."""
        return self._due_now({"retries": 0, "expires": None, FIRST_TRY_HEADER: True})

    def as_expired(self) -> Self:
        """Return a message whose task any Celery worker revokes, instead of running it."""
        return self._due_now({"expires": _LONG_AGO, EXPIRED_HEADER: True})

    def _due_now(self, headers: Mapping[str, Any]) -> Self:
        options = {key: value for key, value in self.options.items() if key != "expiration"}
        kept = {key: value for key, value in self.headers.items() if key != "x-delay"}
        eta = _LONG_AGO if self._is_natively_delayed else None  # `publish` then skips the delay
        return replace(self, options=options | {"headers": {**kept, "eta": eta, **headers}})

    def with_reply_queue(self, app: Any) -> Self:
        """Add the declaration that the result backend `rpc://` makes for each call."""
        is_awaited = not self.headers.get("ignore_result") and not task_join_will_block()
        if is_awaited and isinstance(queue := getattr(app.backend, "binding", None), Queue):
            return replace(self, declared=(*self.declared, queue))
        return self

    def publish(self, app: Any, *, headers: Mapping[str, str], mandatory: bool) -> None:
        """Publish the message with further headers. Raises as `Broker.publish` does."""
        options = {**self.options, "headers": {**self.headers, **headers}, "declare": self.declared}
        if mandatory and options["exchange"]:
            options["headers"][QUEUE_HEADER] = self.only_queue(app)
        if self._is_natively_delayed and (eta_us := self.eta_us(app)):
            # The routing key has the whole countdown, part of which may have passed since the call.
            left_s = math.ceil(eta_us / 1_000_000 - clock.time_ms() / 1000)
            key = options["routing_key"]
            options |= celery_routes.shorten_delay(app, key, left_s=left_s, is_followed=mandatory)
        broker_of(app).publish_encoded(self.body, mandatory=mandatory, **options)

    @property
    def _is_natively_delayed(self) -> bool:
        return bool(self.options["exchange"] == FIRST_DELAY_EXCHANGE)


class RecordingProducer:
    """Stands in for kombu's producer, and for its connection, during one call of `send_task()`."""

    serializer = None

    def __init__(self, app: Any, check_size: SizeCheck = lambda _: None) -> None:
        """`check_size` gets the bytes of the task's message, and may raise an error."""
        self._app = app
        self._check_size = check_size
        self.task: EncodedMessage | None = None
        self.event: EncodedMessage | None = None

    @property
    def connection(self) -> Self:
        """This object, of which Celery needs only the following method."""
        return self

    def _reraise_as_library_errors(self) -> AbstractContextManager[None]:
        return nullcontext()

    def publish(self, body: Any, **options: Any) -> None:
        """Keep the task's message, or the monitoring event that follows it.

        Raises what kombu would raise for a task that the transport cannot encode.
        """
        if "correlation_id" not in options:
            self.event = EncodedMessage.encode(body, options)
            return
        head_bytes = celery_encoding.check(options, celery_routes.driver_type(self._app))
        self.task = EncodedMessage.encode(
            body, options, check_size=lambda body_bytes: self._check_size(head_bytes + body_bytes)
        )


@contextmanager
def raising_celerys_error() -> Iterator[None]:
    """Raise the error that callers of `delay()` expect from an outage of the broker."""
    try:
        yield
    except CoordinationError as error:
        raise OperationalError(str(error)) from error


def encode_error(text: str) -> Exception:
    """Return the error that callers of `delay()` expect for arguments that cannot be sent."""
    return EncodeError(text)


def has_same_broker(app: Any, other: Any) -> bool:
    """Return whether two apps publish to the same queues."""
    names = ("broker_write_url", "broker_transport", "broker_transport_options")
    return all(getattr(app.conf, name) == getattr(other.conf, name) for name in names)


def leads_to_broker(connection: Any, app: Any) -> bool:
    """Return whether a connection is to the app's broker. A stand-in for one always is."""
    if not isinstance(connection, Connection):
        return True
    own = app.producer_pool.connections.connection
    # A connection that has failed over names another of the same servers.
    is_same = bool(own.alt and connection.alt == own.alt) or connection.as_uri() == own.as_uri()
    return is_same and _key_prefix(connection) == _key_prefix(own)


def dump_result(value: Any, serializers: Iterable[str]) -> bytes | None:
    """Serialize a task's result with the first of these that can. Return None if none can."""
    if isinstance(value, Iterator):  # an encoder would exhaust it before Celery gets it
        return None
    for serializer in serializers:
        with suppress(EncodeError, SerializerNotInstalled, UnicodeError):
            kind, encoding, data = serialization.dumps(value, serializer)
            return f"{kind} {encoding}\n".encode() + _to_bytes(data, encoding)
    return None


def load_result(data: bytes, app: Any) -> Any:
    """Reverse `dump_result` in a worker. Raises ValueError, also if the app rejects its format."""
    head, _, body = data.partition(b"\n")
    kind, encoding = head.decode().rsplit(" ", 1)
    try:
        names = [app.conf.result_serializer, *app.conf.accept_content]
        accept = serialization.prepare_accept_content(names)
        return serialization.loads(body, kind, encoding, accept=accept)
    except (DecodeError, SerializerNotInstalled) as error:
        raise ValueError(f"{type(error).__name__} for the content type {kind}") from None


def _to_bytes(data: str | bytes, encoding: str) -> bytes:
    if not isinstance(data, str):
        return bytes(data)
    return data.encode("utf-8" if encoding == "binary" else encoding)


def _key_prefix(connection: Any) -> object:
    return connection.transport_options.get("global_keyprefix")


def _to_us(text: object, app: Any) -> int:
    if not isinstance(text, str):
        return 0
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return 0
    aware = moment if moment.tzinfo else moment.replace(tzinfo=app.timezone)
    return max(1, round(aware.timestamp() * 1_000_000))


def _is_json(value: object) -> bool:
    try:
        json.dumps(value)
    except TypeError, ValueError:
        return False
    return True


def _dump_entity(entity: Any) -> dict[str, Any]:
    """Return the attributes of a queue, an exchange or a binding that are set."""
    values = {name: it for name, _ in entity.attrs if (it := getattr(entity, name)) is not None}
    if "exchange" in values:
        values["exchange"] = _dump_entity(values["exchange"])
    if "bindings" in values:
        values["bindings"] = [_dump_entity(each) for each in values["bindings"]]
    return values


def _load_entity(values: dict[str, Any]) -> Any:
    if "type" in values:
        return Exchange(**values)
    if "exchange" in values:
        values["exchange"] = _load_entity(values["exchange"])
    if "name" not in values:
        return binding(**values)
    values["bindings"] = [_load_entity(each) for each in values["bindings"]]
    return Queue(**values)

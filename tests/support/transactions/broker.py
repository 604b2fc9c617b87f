"""Read the real broker's queues from the Redis lists in which Celery stores them."""

import base64
import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import redis
from django.conf import settings


@dataclass(frozen=True, slots=True)
class Message:
    """One message of Celery's protocol 2. `args` and `kwargs` are those inside a signature."""

    task: str
    id: str
    args: list[Any]
    kwargs: dict[str, Any]
    headers: dict[str, Any]
    body: list[Any]
    """The arguments, keyword arguments and follow-up tasks, as they were sent."""


@contextmanager
def queues() -> Iterator[redis.Redis]:
    """Return a client for the broker's Redis database."""
    with redis.Redis.from_url(settings.CELERY_BROKER_URL) as client:
        yield client


def messages(queue: str) -> list[Message]:
    """Return the messages waiting in a queue, oldest first."""
    with queues() as client:
        return [_message(json.loads(raw)) for raw in reversed(client.lrange(queue, 0, -1))]


def clear() -> None:
    """Delete every message."""
    with queues() as client:
        client.flushdb()


def arguments_of(body: list[Any]) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments of a message's call, from its signature unless that is encrypted."""
    args, kwargs, _ = body
    call = json.loads(kwargs["signed"]["text"])["arguments"] if "signed" in kwargs else {}
    return call.get("args", args), call.get("kwargs", kwargs)


def _message(envelope: dict[str, Any]) -> Message:
    body = json.loads(base64.b64decode(envelope["body"]))
    args, kwargs = arguments_of(body)
    headers = envelope["headers"]
    return Message(
        task=headers["task"], id=headers["id"], args=args, kwargs=kwargs, headers=headers, body=body
    )

"""Works out from a Celery app's bindings which queue gets a message. Pure."""

import re
from collections.abc import Iterable
from enum import Enum, auto
from functools import lru_cache
from typing import Final, NamedTuple

FIRST_DELAY_EXCHANGE: Final = "celery_delayed_27"
"""Where Celery's native delayed delivery begins. The routing key then starts with the delay."""
_DELAY_EXCHANGE: Final = re.compile(r"celery_delayed_(\d\d?|delivery)")
_DELAY_BITS: Final = 28
_DELAY_PREFIX: Final = re.compile(rf"([01]\.){{{_DELAY_BITS}}}")
_NAME_MAX: Final = 255
_CACHED: Final = 1_024
# kombu stores a binding's expression in Redis, where it outlasts an upgrade.
_STAR_SINCE_KOMBU_5_7: Final = r"[^.]+"
_STAR_BEFORE_KOMBU_5_7: Final = r".*?[^.]"


class Binding(NamedTuple):
    """One way from an exchange to a queue."""

    queue: str
    exchange: str
    exchange_type: str
    key: str
    is_for_delays: bool = False
    """Whether a worker adds this binding for native delayed delivery."""


class RouteObstacle(Enum):
    """Why the outbox cannot follow a message."""

    NO_QUEUE = auto()
    SEVERAL_QUEUES = auto()
    EXCHANGE_TYPE = auto()
    """Such as fanout, to which any worker may bind a queue of its own."""
    PROTOCOL_1 = auto()


class Destination(NamedTuple):
    """The one queue that gets a message, or else the obstacle."""

    queue: str = ""
    obstacle: RouteObstacle | None = None


def by_name(queue: str) -> Destination:
    """Return the destination of a message that goes straight to a queue."""
    if 0 < len(queue) <= _NAME_MAX:
        return Destination(queue)
    return Destination(obstacle=RouteObstacle.NO_QUEUE)


@lru_cache(maxsize=_CACHED)
def resolve(
    bindings: frozenset[Binding], exchange: str, key: str, *, is_rabbitmq: bool
) -> Destination:
    """Return the destination of a message to a named exchange."""
    found = reached(bindings, exchange, key, is_rabbitmq=is_rabbitmq)
    types = {each.exchange_type for each in found}
    if not types <= {"direct", "topic"}:
        return Destination(obstacle=RouteObstacle.EXCHANGE_TYPE)
    if len({each.queue for each in found}) > 1:
        return Destination(obstacle=RouteObstacle.SEVERAL_QUEUES)
    if not is_rabbitmq:
        found = frozenset(each for each in found if _matches(each, key, _STAR_SINCE_KOMBU_5_7))
    return by_name(min((each.queue for each in found), default=""))


@lru_cache(maxsize=_CACHED)
def reached(
    bindings: frozenset[Binding], exchange: str, key: str, *, is_rabbitmq: bool
) -> frozenset[Binding]:
    """Return each binding that may pass the message on."""
    exchanges = {exchange}
    if is_rabbitmq and is_delay_exchange(exchange):
        delayed = (each for each in bindings if each.is_for_delays)
        exchanges = {each.exchange for each in delayed if matches_topic(each.key, key)}
    star = None if is_rabbitmq else _STAR_BEFORE_KOMBU_5_7
    return frozenset(
        each for each in bindings if each.exchange in exchanges and _matches(each, key, star)
    )


def matches_topic(pattern: str, key: str) -> bool:
    """Match as RabbitMQ does: `*` is one word, and `#` is any number of words."""
    words = _words(key)
    consumed = {0}  # each number of words that the pattern so far can stand for
    for part in _words(pattern):
        if part == "#":
            consumed = set(range(min(consumed), len(words) + 1))
        else:
            consumed = {at + 1 for at in consumed if at < len(words) and part in ("*", words[at])}
        if not consumed:
            return False
    return len(words) in consumed


def for_delays(bindings: Iterable[Binding]) -> set[Binding]:
    """Return the bindings that a worker adds to these for native delayed delivery."""
    return {
        each._replace(
            key=each.key if each.key.startswith("#") else f"#.{each.key}", is_for_delays=True
        )
        for each in bindings
        if each.exchange_type != "direct"
    }


def is_delay_exchange(name: str) -> bool:
    """Return whether an exchange is part of native delayed delivery. A retry can name any."""
    return _DELAY_EXCHANGE.fullmatch(name) is not None


def split_delay(key: str) -> tuple[int, str]:
    """Return the seconds for which a routing key delays its message, and the rest of the key."""
    if (prefix := _DELAY_PREFIX.match(key)) is None:
        return 0, key
    return int(prefix[0].replace(".", ""), 2), key[prefix.end() :]


def with_delay(delay_s: int, key: str) -> str:
    """Reverse `split_delay`."""
    return ".".join([*f"{delay_s:0{_DELAY_BITS}b}", key])


def _words(text: str) -> list[str]:
    return text.split(".") if text else []


def _matches(binding: Binding, key: str, star: str | None) -> bool:
    """Return whether a binding may match. `star` is kombu's expression for `*`, if it routes."""
    if binding.exchange_type == "direct":
        return binding.key == key
    if binding.exchange_type != "topic":
        return True
    if star is None:
        return matches_topic(binding.key, key)
    # Unlike on RabbitMQ, `a.#` does not match `a`.
    wildcards = {"*": star, "#": ".*?"}
    parts = (wildcards.get(part) or _within_word(part) for part in binding.key.split("."))
    try:
        return re.fullmatch(r"\.".join(parts), key) is not None
    except re.error:  # on which kombu fails too
        return False


def _within_word(word: str) -> str:
    """Return kombu's expression for a word, in which it leaves `*` as a repetition."""
    return "*".join(map(re.escape, word.split("*")))

"""Bad input raises an error that names the value and the rule, and changes nothing."""

import math
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from coordination import Message, queue
from coordination.exceptions import InvalidArgument, InvalidName, NotSupportedByStore
from coordination.queues.api import Queue
from coordination.queues.core.types import Capability
from tests.support.queues.consumption import one
from tests.support.waiting import until


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("body", "word"),
    [
        (object(), "object"),
        ({"n": math.nan}, "nan"),
        ({1: "x"}, "keys must be str"),
        ({"n": 2**53}, "beyond"),
        (b"bytes", "bytes"),
        ("\ud800", "surrogate"),
        ("x" * (256 * 1024), "limit is 262144"),
        ({"when": timedelta(1)}, "timedelta"),
    ],
)
def test_invalid_or_oversized_body_is_rejected(q: Queue, body: Any, word: str) -> None:
    with pytest.raises(InvalidArgument, match=word):
        q.publish_many(["good", body])
    assert q.stats().held == 0


@pytest.mark.cases(ci=1, of="using")
def test_oversized_batch_is_rejected(q: Queue) -> None:
    with pytest.raises(InvalidArgument, match=r"65 messages.* 17030130 bytes"):
        q.publish_many(["x" * 262_000] * 65)
    assert q.stats().held == 0


@pytest.mark.cases(ci=1, of="using")
def test_publish_and_publish_many_reject_each_others_arguments(q: Queue) -> None:
    for written in ({"to": "ann"}, "ann", b"ann"):
        with pytest.raises(InvalidArgument, match=r"publish\(\)"):
            q.publish_many(written)
    with pytest.raises(InvalidArgument, match="publish_many"):
        q.publish(Message("a"))
    assert q.stats().held == 0


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("options", "word", "capability"),
    [
        ({"delay": -1}, "delay must be 0 or more", Capability.DELAY),
        ({"delay": math.nan}, "delay", Capability.DELAY),
        ({"delay": math.inf}, "delay", Capability.DELAY),
        ({"delay": "soon"}, "delay", Capability.DELAY),
        ({"delay": timedelta(days=4000)}, "366 days", Capability.DELAY),
        ({"delay": 1, "eta": datetime.now(UTC)}, "not both", Capability.DELAY),
        ({"eta": datetime.now()}, "time zone", Capability.DELAY),  # noqa: DTZ005
        ({"eta": "tomorrow"}, "eta", Capability.DELAY),
        ({"priority": 10}, r"priority .* 0 .* 9", Capability.PRIORITY),
        ({"priority": -1}, "priority", Capability.PRIORITY),
        ({"priority": True}, "priority", Capability.PRIORITY),
        ({"priority": 1.5}, "priority", Capability.PRIORITY),
        ({"expires": 0}, "expires must be more than 0", Capability.EXPIRY),
        ({"group": ""}, "group", Capability.GROUPS),
        ({"group": "a*"}, "group", Capability.GROUPS),
        ({"dedup_id": True}, "dedup_id", Capability.DEDUP),
        ({"headers": ["x"]}, "headers must be a dict", None),
        ({"headers": {"x": object()}}, "headers", None),
        ({"ttl": 5}, "ttl", None),
        ({"op_id": ""}, "op_id", None),
        ({"op_id": 5.0}, "op_id", None),
        ({"op_id": "\ud800"}, "UTF-8", None),
        ({"within": "nowhere"}, "within=", None),
    ],
)
def test_invalid_message_options_are_rejected(
    q: Queue, options: dict[str, Any], word: str, capability: Capability | None
) -> None:
    able = capability is None or capability in q.store.capabilities
    expected = InvalidArgument if able else NotSupportedByStore
    with pytest.raises((expected, InvalidName), match=word if able else None):
        q.publish("x", **options)
    assert q.stats().held == 0


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("given", "word"),
    [
        ({"visibility": 0}, "visibility must be more than 0"),
        ({"visibility": -1}, "visibility"),
        ({"visibility": math.nan}, "visibility"),
        ({"visibility": timedelta(days=2)}, "86400 seconds"),
        ({"max_attempts": 0}, "max_attempts must be an int from 1"),
        ({"max_attempts": True}, "max_attempts"),
        ({"max_length": 0}, "max_length"),
        ({"dead_letter": "a*"}, "dead_letter"),
        ({"timeout": 5}, "visibility="),
        ({"visibilty": 5}, "visibility"),
    ],
)
def test_invalid_queue_options_are_rejected(
    made: Callable[..., Queue], given: dict[str, Any], word: str
) -> None:
    with pytest.raises((InvalidArgument, InvalidName, NotSupportedByStore), match=word):
        made(**given)


def test_longest_name_has_a_usable_dead_letter_queue(using: str, name: str) -> None:
    name = name.ljust(200, "x")
    q = queue(name, using=using)
    q.publish("x")
    one(q).reject()
    until(lambda: q.stats().dead == 1)
    one(queue(f"{name}.dlq", using=using)).ack()


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize("name", ["", "a ", "a{b}", "x" * 201, True, None, "a*"])
def test_invalid_names_are_rejected(using: str, name: Any) -> None:
    with pytest.raises(InvalidName):
        queue(name, using=using)


@pytest.mark.cases(ci=1, of="using")
def test_queue_cannot_be_its_own_dead_letter_queue(using: str, name: str) -> None:
    with pytest.raises(InvalidArgument, match="another queue"):
        queue(name, using=using, dead_letter=name)


@pytest.mark.cases(ci=1, of="using")
def test_invalid_counts_and_waits_are_rejected(q: Queue) -> None:
    picks = Capability.PICK in q.store.capabilities
    for call in (
        lambda: q.reserve(0),
        lambda: q.reserve(1001),
        lambda: q.reserve(1.5),  # type: ignore[arg-type]
        lambda: q.reserve(wait=-1),
        lambda: next(q.consume(batch=0)),
        lambda: q.run(print, concurrency=0),
        lambda: q.publish_many(range(1001)),
        lambda: q.purge(limit=0),
        lambda: q.purge(reason=5),  # type: ignore[arg-type]
        *(lambda id_=id_: q.redrive(only=id_) for id_ in ("", "two words", 5) if picks),
    ):
        with pytest.raises(InvalidArgument):
            call()
    assert q.publish_many([]) == []
    q.ack([])


def test_unsupported_features_are_rejected_before_io(q: Queue) -> None:
    able = q.store.capabilities
    options: dict[Capability, dict[str, Any]] = {
        Capability.PRIORITY: {"priority": 1},
        Capability.DELAY: {"delay": 1},
        Capability.GROUPS: {"group": "g"},
        Capability.DEDUP: {"dedup_id": "d"},
        Capability.EXPIRY: {"expires": 1},
    }
    for capability, given in options.items():
        if capability not in able:
            with pytest.raises(NotSupportedByStore):
                q.publish_many([Message("x"), Message("y", **given)])
    verbs: dict[Capability, Callable[[], object]] = {
        Capability.PEEK: q.peek,
        Capability.PAUSE: q.pause,
        Capability.MOVE: lambda: q.move("elsewhere"),
        Capability.EXTEND: lambda: q.extend("1.a.b"),
        Capability.PICK: lambda: q.purge(only="a-message"),
    }
    for capability, verb in verbs.items():
        if capability not in able:
            with pytest.raises(NotSupportedByStore):
                verb()
    assert q.stats().held == 0

"""An envelope is accepted only with a valid signature, for its task and node, and before it
expires.
"""

import json
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.exceptions import BadSignature
from coordination.kernel.signed_envelopes import SKEW_MS_MAX, Envelope, seal, sender_of, unseal

KEYS = {"2026-11": "s" * 32, "2026-05": "old" * 12}
ENVELOPE = Envelope(
    task="coordination.branch.finish",
    sender="bank",
    receiver="shop",
    nonce="abc",
    issued_ms=1_000_000,
    expires_ms=1_060_000,
    arguments={"gid": "bank-1", "seqs": [1, 2], "name": "Müller 😀"},
)
TEXTS = st.text(max_size=12)
JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**53), 2**53)
    | TEXTS
    | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=8,
)


def opened(message: Any, **changes: Any) -> Envelope:
    given = {"task": ENVELOPE.task, "receiver": "shop", "now_ms": 1_000_500} | changes
    keys = given.pop("keys", KEYS)
    assert sender_of(message) == message["from"]
    return unseal(message, keys, **given)


@given(st.dictionaries(TEXTS, JSON, max_size=4))
def test_envelope_round_trips(arguments: dict[str, Any]) -> None:
    envelope = replace(ENVELOPE, arguments=arguments)

    # Round-trip through JSON, as the broker does.
    assert opened(json.loads(json.dumps(seal(envelope, KEYS)))) == envelope


@given(st.sampled_from(["from", "key", "text", "mac"]), st.data())
def test_any_modification_is_rejected(part: str, data: st.DataObject) -> None:
    message = seal(ENVELOPE, KEYS)
    index = data.draw(st.integers(0, len(message[part])))
    other = data.draw(st.characters())
    replaces = data.draw(st.booleans())
    changed = message[part][:index] + other + message[part][index + replaces :]
    if changed == message[part]:
        return
    with pytest.raises(BadSignature, match="is not signed by a key of that node"):
        opened(message | {part: changed})


@pytest.mark.parametrize("field", ["task", "to", "nonce", "issued", "expires", "arguments"])
def test_no_field_can_be_changed(field: str) -> None:
    message = seal(ENVELOPE, KEYS)
    fields = json.loads(message["text"])
    fields[field] = "x"
    with pytest.raises(BadSignature):
        opened(message | {"text": json.dumps(fields, separators=(",", ":"))})


@pytest.mark.parametrize(
    ("changes", "pattern"),
    [
        ({"task": "coordination.branch.prepare"}, "is for task coordination.branch.finish, not"),
        ({"receiver": "mail"}, "is for node 'shop', not for 'mail'"),
        ({"now_ms": ENVELOPE.expires_ms + 5_000}, "expired 5 s ago"),
        ({"now_ms": ENVELOPE.issued_ms - SKEW_MS_MAX - 1}, "300 s in the future"),
        ({"keys": {"2026-11": "other" * 8}}, "is not signed by a key of that node"),
        ({"keys": {"other": KEYS["2026-11"]}}, "is not signed by a key of that node"),
        ({"keys": {"other": ""}}, "is not signed by a key of that node"),
    ],
)
def test_envelope_is_bound_to_task_node_time_and_key(changes: dict[str, Any], pattern: str) -> None:
    with pytest.raises(BadSignature, match=pattern):
        opened(seal(ENVELOPE, KEYS), **changes)


def test_envelope_is_valid_at_its_time_limits() -> None:
    message = seal(ENVELOPE, KEYS)

    assert opened(message, now_ms=ENVELOPE.expires_ms) == ENVELOPE
    assert opened(message, now_ms=ENVELOPE.issued_ms - SKEW_MS_MAX) == ENVELOPE


def test_unknown_key_with_an_empty_secret_is_rejected() -> None:
    forged = seal(ENVELOPE, {"unknown": ""})
    with pytest.raises(BadSignature):
        opened(forged)


def test_the_first_key_signs_and_all_are_accepted() -> None:
    assert seal(ENVELOPE, KEYS)["key"] == "2026-11"
    assert opened(seal(ENVELOPE, {"2026-05": KEYS["2026-05"]})) == ENVELOPE


def not_sealed() -> list[Callable[[dict[str, str]], object]]:
    return [
        lambda message: None,
        lambda message: [],
        lambda message: "text",
        lambda message: {},
        lambda message: {**message, "more": "x"},
        lambda message: {part: message[part] for part in ("from", "key", "text")},
        lambda message: {**message, "mac": None},
        lambda message: {**message, "text": {"task": "x"}},
        lambda message: {**message, "text": "x" * (8 * 1024 * 1024 + 1)},
    ]


@pytest.mark.parametrize("change", not_sealed())
def test_malformed_message_is_rejected(change: Callable[[Any], object]) -> None:
    with pytest.raises(BadSignature):
        sender_of(change(seal(ENVELOPE, KEYS)))

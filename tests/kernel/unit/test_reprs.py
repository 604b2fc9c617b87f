"""Error messages show any value briefly, and notes of operators become storable text."""

from collections import OrderedDict
from uuid import UUID

import pytest

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr
from coordination.kernel.text_sanitizer import note_text


def nested(depth, wrap):
    value = 1
    for _ in range(depth):
        value = wrap(value)
    return value


class BrokenRepr:
    def __repr__(self):
        raise RuntimeError


@pytest.mark.parametrize("value", ["a b", b"a", 7, None, (1,), {"b": 1, "a": [2]}, 1.5], ids=repr)
def test_a_small_value_is_shown_as_repr_shows_it(value):
    assert short_repr(value) == repr(value)


@pytest.mark.timeout(20)
@pytest.mark.parametrize(
    ("make", "start"),
    [
        (lambda: "x" * 2_000_000, "'xxx"),
        (lambda: 10**5000, "<an integer of 16610 bits>"),
        (lambda: nested(10_000, lambda v: [v]), "[[["),
        (lambda: nested(10_000, lambda v: OrderedDict(k=v)), "{'k': {"),
        (lambda: nested(40, lambda v: [v, v]), "[[["),
        (BrokenRepr, "<BrokenRepr>"),
    ],
)
def test_any_value_is_shown_in_at_most_80_characters(make, start):
    shown = short_repr(make())

    assert shown.startswith(start)
    assert len(shown) <= 80


def test_a_note_is_converted_to_storable_text():
    assert note_text("a\x00b\ud800", what="actor") == "a\N{REPLACEMENT CHARACTER}b?"
    assert len(note_text("x" * 2_000_000, what="reason")) == 10_000
    assert note_text(UUID(int=0), what="actor") == "00000000-0000-0000-0000-000000000000"


def test_collection_is_rejected_as_a_note():
    with pytest.raises(InvalidArgument, match="actor must be a str"):
        note_text(["ada"], what="actor")

"""UUID, Decimal and time values survive JSON, and plain JSON is stored as it always was."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.exceptions import InvalidArgument
from coordination.kernel.json_values import json_value
from coordination.kernel.typed_values import FORMAT, FORMAT_KEY, unwrap, without_types, wrap
from tests.support.unusual_arguments import LOOKALIKES, TYPED

plain_leaves = st.none() | st.booleans() | st.integers(-(2**53) + 1, 2**53 - 1) | st.just("1.5")
typed_leaves = st.uuids() | st.decimals(allow_nan=False) | st.datetimes() | st.dates() | st.times()
keys = st.sampled_from([FORMAT_KEY, "types", "value", "0", "", "__type__"])


def nested(leaves):
    return st.recursive(
        leaves, lambda each: st.lists(each) | st.dictionaries(keys, each), max_leaves=8
    )


def encode(value, bytes_max=100_000):
    return json_value(value, what="a message", bytes_max=bytes_max, typed=True)


@given(nested(plain_leaves | typed_leaves))
def test_any_value_round_trips(value):
    assert unwrap(json.loads(encode(value))) == value


@given(nested(plain_leaves))
def test_plain_json_is_stored_as_it_is(value):
    assert encode(value) == json.dumps(value, sort_keys=True, separators=(",", ":"))


def test_precision_and_utc_offset_survive():
    assert repr(unwrap(json.loads(encode(TYPED)))) == repr(TYPED)


def test_stored_format_is_stable():
    assert encode([1, {"day": TYPED["day"]}]) == (
        '{"concord.format":9007199254740993,"types":{"1":{"day":"date"}},'
        '"value":[1,{"day":"2026-03-01"}]}'
    )


@pytest.mark.parametrize("value", [*LOOKALIKES, LOOKALIKES[1] | {FORMAT_KEY: float(FORMAT)}])
def test_dict_that_resembles_an_envelope_stays_a_dict(value):
    assert unwrap(json.loads(encode(value))) == without_types(value) == value


def test_caller_cannot_send_an_envelope():
    with pytest.raises(InvalidArgument, match="beyond"):
        encode(wrap(TYPED))


@pytest.mark.parametrize(
    "fields",
    [{}, {"types": "uuid", "value": 1}, {"types": "decimal", "value": "x"},
     {"types": {"3": "date"}, "value": []}, {"types": "set", "value": ""}],
)  # fmt: skip
def test_damaged_envelope_is_returned_unchanged(fields):
    stored = {FORMAT_KEY: FORMAT, **fields}

    assert unwrap(stored) == stored


def test_keys_beside_an_envelope_are_kept_and_the_envelope_is_not_modified():
    stored = wrap(TYPED) | {"traceparent": "00-1"}

    assert unwrap(stored) == unwrap(stored) == TYPED | {"traceparent": "00-1"}


def test_size_limit_counts_the_envelope():
    with pytest.raises(InvalidArgument, match="limit is 60"):
        encode(TYPED["id"], bytes_max=60)

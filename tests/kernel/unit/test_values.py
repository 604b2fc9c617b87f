"""Names, durations, backoff, transaction ids and suggestions."""

from datetime import timedelta
from enum import Enum, IntEnum
from pathlib import PureWindowsPath
from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.exceptions import InvalidArgument, InvalidName
from coordination.kernel.backoff import backoff_ms
from coordination.kernel.durations import to_ms
from coordination.kernel.names import NODE_PATTERN, quote_name, split_quoted_name, validate_name
from coordination.kernel.suggestions import nearest, unknown_message
from coordination.kernel.transaction_ids import branch_gid, is_gid, keyed_gid, make_gid, node_of
from coordination.kernel.transaction_ids import parse_branch_gid as parse

nodes = st.from_regex(NODE_PATTERN, fullmatch=True)


@pytest.mark.parametrize("name", ["order:42", "Grüße/ä", "a" * 200, "x.y-z_1", "a b?[::1]"])
def test_a_plain_name_is_accepted_unchanged(name: str) -> None:
    assert validate_name(name) == name


@pytest.mark.parametrize(
    ("name", "text"),
    [
        (-7, "-7"),
        (IntEnum("Level", "LOW").LOW, "1"),
        (UUID(int=10), "00000000-0000-0000-0000-00000000000a"),
        (PureWindowsPath("C:/My Files/a.txt"), "C:/My Files/a.txt"),
    ],
)
def test_int_uuid_and_path_become_their_text(name, text):
    assert validate_name(name) == text


@given(st.text("a1 ", min_size=1, max_size=5), st.text("a1 }", max_size=5))
def test_quoted_name_can_be_split_from_the_fields_after_it(name, rest):
    assert split_quoted_name(f"{quote_name(name)} {rest}") == (name, rest)
    assert split_quoted_name(quote_name(name)) == (name, "")
    assert (quote_name(name) == name) == (" " not in name)


def test_a_member_of_an_enum_is_the_same_name_as_its_value() -> None:
    class Names(str, Enum):  # noqa: UP042  a StrEnum is written by its value anyway
        ORDERS = "orders"

    assert f"{validate_name(Names.ORDERS)}" == "orders"


@pytest.mark.parametrize(
    ("name", "rule"),
    [
        ("", "is empty"),
        ("a ", "ends with a space"),
        (" a", "starts or ends with a space"),
        ("a\xa0b", "unprintable"),
        ("a\\b", "reserved character"),
        (10**300, "301 bytes long"),
        (1.0, "not float"),
        ("a\x00b", "unprintable"),
        ("ä" * 101, "202 bytes long; at most 200"),
        ("a{b", "reserved character '{'"),
        ("a*", "reserved character '*'"),
        (True, "not bool"),
        (None, "must be a str, an int, a UUID or a path, not NoneType"),
    ],
)
def test_a_bad_name_is_refused_with_the_rule_it_breaks(name: object, rule: str) -> None:
    with pytest.raises(InvalidName) as caught:
        validate_name(name, what="lock name")

    assert rule in str(caught.value)
    assert str(caught.value).startswith("lock name")


@pytest.mark.parametrize(
    ("duration", "ms"),
    [
        ("5", 5_000),
        (" .5\n", 500),
        (10, 10_000),
        (0.5, 500),
        (timedelta(minutes=1), 60_000),
        (0.0001, 1),
        (1.0004, 1000),
    ],
)
def test_seconds_become_whole_milliseconds_and_never_zero(duration: object, ms: int) -> None:
    assert to_ms(duration, what="ttl") == ms


@pytest.mark.parametrize(
    "duration",
    [
        True,
        "10s",
        "",
        "nan",
        "1_0",
        "-1",
        "1e999",
        None,
        -1,
        0,
        float("nan"),
        float("inf"),
        1e300,
        timedelta(seconds=-1),
        10**400,
    ],
)
def test_invalid_duration_is_rejected_by_name(duration: object) -> None:
    with pytest.raises(InvalidArgument, match=r"^ttl must be"):
        to_ms(duration, what="ttl")


def test_zero_duration_is_accepted_where_allowed() -> None:
    assert to_ms(0, what="wait", zero=True) == 0


@given(st.integers(1, 10_000), st.floats(0, 1, exclude_max=True))
def test_backoff_stays_between_half_of_the_first_pause_and_the_cap(
    attempt: int, uniform: float
) -> None:
    pause_ms = backoff_ms(attempt, base_ms=100, cap_ms=30_000, uniform=uniform)

    assert 50 <= pause_ms <= 30_000


def test_backoff_doubles_until_the_cap() -> None:
    pauses = [backoff_ms(n, base_ms=100, cap_ms=1000, uniform=0.0) for n in range(1, 7)]

    assert pauses == [50, 100, 200, 400, 500, 500]


@given(nodes, st.integers(0, 2**32 - 1), st.binary(min_size=8, max_size=8), st.integers(1, 32767))
def test_gids_round_trip(node: str, seconds: int, random_bytes: bytes, seq: int) -> None:
    gid = make_gid(node, seconds, random_bytes)

    assert is_gid(gid)
    assert len(gid) <= 64
    assert node_of(gid) == node
    assert parse(branch_gid(gid, seq)) == (gid, seq)


@given(nodes, st.text(max_size=20), st.text(max_size=20))
def test_a_keyed_gid_is_a_gid_of_its_node(node: str, name: str, key: str) -> None:
    gid = keyed_gid(node, name, key)

    assert is_gid(gid)
    assert len(gid) <= 64
    assert node_of(gid) == node
    assert parse(branch_gid(gid, 1)) == (gid, 1)


def test_a_keyed_gid_is_the_same_each_time_and_keeps_name_and_key_apart() -> None:
    assert keyed_gid("bank", "pay", "7") == keyed_gid("bank", "pay", "7")
    assert keyed_gid("bank", "pay", "7") != keyed_gid("bank", "pa", "y7")


@pytest.mark.parametrize(
    "foreign",
    ["", "cc:", "other", "cc:bank-1:1", "cc:bank-00000000-0000000000000000:0", "cc:x:y:z",
     "cc:bank-00000000-0000000000000000:32768", "cc:bank-00000000-0000000000000000:1 "],
)  # fmt: skip
def test_foreign_prepared_transactions_are_not_taken_for_ours(foreign: str) -> None:
    assert parse(foreign) is None


@pytest.mark.parametrize(("gid", "seq"), [("bank", 1), ("bank-00000000-0000000000000000", 0)])
def test_branch_gid_rejects_invalid_parts(gid: str, seq: int) -> None:
    with pytest.raises(InvalidArgument):
        branch_gid(gid, seq)


def test_gid_rejects_an_invalid_node_name() -> None:
    with pytest.raises(InvalidArgument, match="Bank"):
        make_gid("Bank", 0, bytes(8))


def test_unknown_name_gets_a_suggestion_or_the_full_list() -> None:
    assert nearest("TRANSACTION", ["TRANSACTIONS", "STORES"]) == "TRANSACTIONS"
    assert nearest("node", ["NODE"]) == "NODE"
    assert unknown_message("key", "zzz", ["b", "a"]) == "Unknown key 'zzz'. Known: 'a', 'b'."
    assert unknown_message("key", 3, []) == "Unknown key 3. Known: none."

"""Invalid input is rejected before any I/O."""

from collections.abc import Callable
from typing import Any

import pytest

from coordination.exceptions import InvalidArgument, InvalidName, NotSupportedByStore
from coordination.membership.api import Membership


def test_database_store_is_not_supported() -> None:
    with pytest.raises(NotSupportedByStore, match=r"'database'.*redis or zookeeper"):
        Membership("caches", using="database")


@pytest.mark.parametrize("name", ["", " a", "{tag}", None])
def test_invalid_ring_name_is_rejected(name: Any) -> None:
    with pytest.raises(InvalidName):
        Membership(name)


def test_unknown_store_is_rejected_with_a_suggestion() -> None:
    with pytest.raises(InvalidArgument, match="Did you mean 'redis'"):
        Membership("caches", using="reddis")


@pytest.mark.cases(ci=1, of="using")
@pytest.mark.parametrize(
    ("member", "options", "refused"),
    [
        ("", {}, "is empty"),
        ("a", {"weight": 0}, "from 1 to 100"),
        ("a", {"data": {"x": object()}}, "JSON cannot carry"),
        ("a", {"data": {"x": "x" * 5_000}}, "the limit is 4096"),
    ],
)
def test_invalid_member_does_not_join(
    made: Callable[[], Membership], member: str, options: dict[str, Any], refused: str
) -> None:
    one = made()

    with pytest.raises((InvalidName, InvalidArgument), match=refused):
        one.join(member, **options)

    assert one.ring().members == {}

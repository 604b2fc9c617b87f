"""Every process learns of joins and leaves."""

from collections.abc import Callable

import pytest

from coordination.exceptions import ConflictError, InvalidArgument, NoMembers
from coordination.membership.api import Membership
from coordination.membership.ring import Ring
from tests.support.runtime.interrupted_calls import Interrupted
from tests.support.waiting import until

pytestmark = pytest.mark.cases(valkey=1)

Make = Callable[[], Membership]


@pytest.mark.cases(quick="all")
def test_joins_and_leaves_are_visible_to_all(made: Make) -> None:
    one, other, onlooker = made(), made(), made()
    assert onlooker.ring().members == {}

    one.join("a")
    other.join("b", weight=3, data={"address": "10.0.0.7:80"})

    assert one.still_member()
    assert other.ring().members == {"a": 1, "b": 3}
    for each in (one, onlooker):
        until(lambda each=each: each.ring().members == {"a": 1, "b": 3}, "it sees both")
    assert onlooker.members()["b"].data == {"address": "10.0.0.7:80"}
    assert one.ring() == other.ring() == onlooker.ring()

    other.leave()

    assert not other.still_member()
    assert other.ring().members == {"a": 1}
    until(lambda: onlooker.ring().members == {"a": 1}, "it sees one")


def test_epoch_increases_exactly_when_the_members_change(made: Make) -> None:
    one, other = made(), made()
    epochs = [one.ring().epoch]

    for change in (
        lambda: one.join("a"),
        lambda: one.join("a", weight=2),
        lambda: one.join("a", weight=2, data={"x": 1}),
        one.leave,
        lambda: one.join("a"),
    ):
        change()
        epochs.append(one.ring().epoch)
        one.heartbeat()
        assert one.ring().epoch == epochs[-1]

    assert epochs == sorted(set(epochs))
    assert other.ring().epoch == epochs[-1]


def test_watcher_gets_the_current_ring_and_each_later_one(made: Make) -> None:
    one, onlooker = made(), made()
    told: list[Ring] = []

    def fail(ring: Ring) -> None:
        raise ZeroDivisionError

    onlooker.watch(fail)
    onlooker.watch(told.append)
    until(lambda: len(told) == 1, "it is told the present one")
    one.join("a")
    until(lambda: len(told) == 2, "it is told the next one")

    assert [dict(ring.members) for ring in told] == [{}, {"a": 1}]


def test_name_held_by_a_live_process_is_rejected(
    made: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, other = made(), made()
    one.join("a")
    other.ring()
    monkeypatch.setattr(
        "coordination.membership.api.JOIN_GRACE_S", -3600.0
    )  # do not wait for a lease

    with pytest.raises(ConflictError, match="Another process is member 'a'"):
        other.join("a")

    assert one.still_member()
    assert not other.still_member()


def test_membership_cannot_join_under_two_names(made: Make) -> None:
    one = made()
    one.join("a")

    with pytest.raises(InvalidArgument, match=r"member 'a' of ring .*leave\(\) first"):
        one.join("b")

    assert one.ring().members == {"a": 1}


def test_empty_ring_has_no_owner(made: Make) -> None:
    with pytest.raises(NoMembers):
        made().ring().owner("order:42")


def test_rings_with_different_names_have_separate_members(
    made: Make, using: str, name: str
) -> None:
    made().join("a")

    assert Membership(f"{name}:other", using=using).ring().members == {}


@pytest.mark.parametrize("name", ["my ring [1]?"])
def test_ring_and_member_names_may_hold_spaces_or_be_ints(made):
    made().join("node [::1] a")
    made().join(7)

    assert sorted(made().members()) == ["7", "node [::1] a"]


def test_interrupted_join_leaves_no_member(made: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    one = made()
    heartbeat = one.source.heartbeat

    def interrupted(ring: str, member: object, **options: int) -> object:
        reply = heartbeat(ring, member, **options)
        if member is not None:
            monkeypatch.undo()
            raise Interrupted
        return reply

    monkeypatch.setattr(one.source, "heartbeat", interrupted)
    with pytest.raises(Interrupted):
        one.join("a")
    one.heartbeat()

    assert not one.still_member()
    assert made().ring().members == {}

"""The demo's mail room delivers statements, produces dead letters, and stops on request."""

import threading

import pytest

from coordination import queue
from examples.bank.demo import mail_room
from examples.bank.demo.mail_room import MailRoom, statements
from tests.support.connections.own_redis import OwnRedis
from tests.support.queues.consumption import balanced
from tests.support.waiting import until


def acked() -> int:
    totals = statements().stats().totals
    assert totals is not None
    return totals.acked


def test_statements_are_acked_or_dead_lettered(
    own: OwnRedis, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mail_room, "FAILS_ALWAYS", 0.3)
    room = MailRoom(40)
    room.start()
    until(lambda: acked() > 20 and statements().stats().dead > 0)
    room.stop(within_s=15)
    assert statements().stats().in_flight == 0
    balanced(statements())
    (letter,) = queue("bank.statements.dlq").peek(1)
    assert "NoSuchAddress" in str(letter.error)


def test_the_post_room_outlives_an_outage_of_its_store(own: OwnRedis) -> None:
    room = MailRoom(20)
    room.start()
    until(lambda: acked() > 3)
    own.kill()
    own.start()
    until(lambda: acked() > 3)
    room.stop(within_s=15)
    assert statements().stats().in_flight == 0


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("rate", "has_threads"), [(0, False), (1, True)])
def test_rate_of_zero_starts_no_threads(own: OwnRedis, rate: int, has_threads: bool) -> None:
    room, before = MailRoom(rate), set(threading.enumerate())
    room.start()
    started = set(threading.enumerate()) - before
    room.stop(within_s=15)

    assert bool(started) == has_threads

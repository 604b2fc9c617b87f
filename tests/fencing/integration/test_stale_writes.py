"""Writes that were rejected for a stale fencing token are recorded in the locks' read models."""

import logging
import os
import signal
import time
from collections.abc import Iterator

import pytest
from django.db import connections, transaction

from config.servers import Servers
from coordination import fenced_value, lock
from coordination.base.observer.event_log import EventLog
from coordination.base.observer.rebuild import rebuild
from coordination.exceptions import StaleToken
from coordination.fencing.client.cascade_deletes import cascading
from coordination.fencing.client.trigger_errors import stale_tokens
from coordination.locks.client.grant import Grant
from coordination.locks.observe import stale_writes
from coordination.locks.observe.records import LockRefusal
from coordination.locks.observe.stale_writes import DEADLINE_MS, WRITES_PER_SECOND_MAX
from coordination.locks.observe.writer import LockProjection
from tests.support.deadlines import GENEROUS_S, within
from tests.support.guarded.models import Account
from tests.support.guarded.triggers import fenced
from tests.support.locks.observers import audit, observe
from tests.support.locks.postgresql_locks import frozen
from tests.support.locks.store_requests import held
from tests.support.observing.observer_steps import run_sql
from tests.support.runtime.forked_child import fork, succeeded

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.usefixtures("on_postgresql", "own"),
]


@pytest.fixture(autouse=True)
def _nothing_told() -> Iterator[None]:
    stale_writes._reset_after_fork()
    yield
    stale_writes._reset_after_fork()


@pytest.fixture(autouse=True)
def _generous_deadline(request, monkeypatch):
    """Concord drops a record that takes too long, as opening a connection on a busy machine can."""
    stale_writes._pool.cache_clear()
    if not request.node.get_closest_marker("alone"):
        monkeypatch.setattr(stale_writes, "DEADLINE_MS", GENEROUS_S * 1000)


def passed_on(name: str) -> tuple[Grant, Grant]:
    """Return two grants of one lock. The first does not know that it was revoked."""
    first = held(lock(name, owner="paused", renew=False).acquire())
    lock.force_release(name, actor="operator", reason="paused")
    return first, held(lock(name, owner="later").acquire())


def written(grant: Grant) -> Account:
    account = Account()
    account.save(token=grant)
    return account


def refused() -> list[tuple[str, str, int, int | None, str]]:
    return list(
        LockRefusal.objects.exclude(what="release")
        .order_by("id")
        .values_list("key", "what", "token", "newer", "owner")
    )


def test_a_refused_write_is_recorded_although_its_transaction_is_rolled_back() -> None:
    first, later = passed_on("a")
    account = written(later)

    with pytest.raises(StaleToken) as told, transaction.atomic():
        account.save(token=first)

    assert (told.value.token, told.value.newer) == (first.token, later.token)
    what = f"guarded.Account {account.pk}"
    assert refused() == [("redis lock a", what, first.token, later.token, "paused")]


@pytest.mark.parametrize("verb", ["update", "bulk_update", "delete", "delete rows", "cascade"])
def test_every_rejected_write_method_is_recorded(verb: str) -> None:
    first, later = passed_on("a")
    account = written(later)
    rows = Account.objects.fenced(first)
    with pytest.raises(StaleToken):
        match verb:
            case "update":
                rows.update(balance=1)
            case "bulk_update":
                rows.bulk_update([account], ["balance"])
            case "delete":
                account.delete(token=first)
            case "delete rows":
                rows.delete()
            case _:
                with cascading(first) as deletion:
                    deletion.claim(Account, "default", [account.pk])

    assert [(key, token) for key, _, token, _, _ in refused()] == [("redis lock a", first.token)]


def test_a_refused_value_is_recorded() -> None:
    first, later = passed_on("a")
    fenced_value("leader").set(1, token=later)
    with pytest.raises(StaleToken):
        fenced_value("leader").set(2, token=first)

    assert [row[:2] for row in refused()] == [("redis lock a", "fenced value leader")]


def test_token_number_is_attributed_to_its_lock_and_owner() -> None:
    first, later = passed_on("a")
    account = written(later)
    observe()
    with pytest.raises(StaleToken):
        account.save(token=first.token)

    assert [(key, owner) for key, _, _, _, owner in refused()] == [("redis lock a", "paused")]


def test_a_token_that_no_grant_has_is_recorded_without_a_lock() -> None:
    account = Account()
    account.save(token=9)
    with pytest.raises(StaleToken):
        account.save(token=8)

    assert refused() == [("", f"guarded.Account {account.pk}", 8, 9, "")]


def test_write_rejected_by_the_trigger_is_recorded() -> None:
    first, later = passed_on("a")
    observe()
    with fenced("default", "Account"):
        account = written(later)
        with pytest.raises(StaleToken), stale_tokens(), transaction.atomic():
            with connections["default"].cursor() as cursor:
                sql = "UPDATE guarded_account SET fence_token = %s WHERE id = %s"
                cursor.execute(sql, [first.token, account.pk])

    told = ("redis lock a", "table guarded_account", first.token, later.token, "paused")
    assert refused() == [told]


def test_stale_write_is_recorded_before_the_process_exits() -> None:
    """The process pauses past its lease, and has only its token number."""
    held_now, go_on = os.pipe(), os.pipe()

    def stopped() -> bool:
        token = held(lock("a", ttl=0.5, owner="paused").acquire()).token
        os.write(held_now[1], b"x")
        os.read(go_on[0], 1)  # the process is paused here, including its lease renewal
        fenced_value("leader").set("late", token=token)
        return True

    child = fork(stopped)
    os.read(held_now[0], 1)
    os.kill(child, signal.SIGSTOP)
    try:
        with lock("a", wait=20) as later:
            fenced_value("leader").set("later", token=later)
        observe()
    finally:
        os.kill(child, signal.SIGCONT)
        os.write(go_on[1], b"x")

    assert not succeeded(child)
    ((key, what, _, newer, owner),) = refused()
    assert (key, what, owner) == ("redis lock a", "fenced value leader", "paused")
    assert newer == later.token


def test_a_loop_of_refused_writes_does_not_flood_the_records() -> None:
    first, later = passed_on("a")
    account = written(later)
    for _ in range(5):
        with pytest.raises(StaleToken):
            account.save(token=first)
        stale_writes._reset_after_fork()  # as another process would
    assert len(refused()) == 1

    begun = time.monotonic()
    for number in range(100):
        other = fenced_value(f"v{number}")
        other.set(1, token=later)
        with pytest.raises(StaleToken):
            other.set(2, token=first)
    assert len(refused()) <= 1 + WRITES_PER_SECOND_MAX * (int(time.monotonic() - begun) + 2)


@pytest.mark.alone
def test_frozen_coordinator_delays_stale_token_once_but_never_hides_it(
    servers: Servers, caplog: pytest.LogCaptureFixture
) -> None:
    first, later = passed_on("a")
    values = [fenced_value(name) for name in ("x", "y")]
    for value in values:
        value.set(1, token=later)
    # Only the first write waits for the record.
    limits_s = (DEADLINE_MS / 1000 + 0.3, DEADLINE_MS / 2_000)
    with frozen(servers), caplog.at_level(logging.WARNING):
        for value, limit_s in zip(values, limits_s, strict=True):
            with within(limit_s, slack_s=0), pytest.raises(StaleToken):
                value.set(2, token=first)

    assert "Could not record" in caplog.text


def test_stale_writes_are_evidence_of_the_verdict_and_outlive_a_rebuild() -> None:
    first, later = passed_on("a")
    account = written(later)
    with pytest.raises(StaleToken):
        account.save(token=first)
    observe()
    assert audit().evidence["stale_writes_refused"] == 1

    rebuild(EventLog("default"), [LockProjection()])

    assert len(refused()) == 1


def test_stale_write_is_rejected_even_if_recording_fails() -> None:
    first, later = passed_on("a")
    account = written(later)
    run_sql("ALTER TABLE concord_lock_refusal RENAME TO elsewhere")
    try:
        with pytest.raises(StaleToken):
            account.save(token=first)
    finally:
        run_sql("ALTER TABLE elsewhere RENAME TO concord_lock_refusal")
    assert refused() == []

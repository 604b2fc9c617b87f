"""An observer that cannot read the history says so, judges nothing, and resumes by itself."""

from contextlib import contextmanager
from threading import Event as Flag

import pytest
from django.core.management import CommandError, call_command

from coordination import counter
from coordination.base.observer.cursors import CursorMoved, run_if_cursor_unchanged
from coordination.base.observer.guarantee_checks.violations import ViolationRow, save_violations
from coordination.base.observer.pipeline import LoopRole, ObserverLoop
from coordination.base.observer.records import Verdict
from coordination.base.observer.stored_format import READABLE_FORMAT, STANDBY_CURSOR
from coordination.base.observer.tables import Cursor
from coordination.counters.observe.records import CounterRecord
from coordination.health.api import read_health
from coordination.health.doctor import health_messages
from coordination.health.types import Cause
from coordination.management import observer_standby
from coordination.management.subcommands.observe import _make_loops
from tests.support.observing.observer_steps import run_sql
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _one_store(settings, monkeypatch):
    stores = {"database": {"BACKEND": "database", "OPTIONS": {"DEADLINE": 30}}}
    settings.COORDINATION = {
        "NODE": settings.COORDINATION["NODE"],
        "STORES": stores,
        "DEFAULT": "database",
    }
    settings.CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    monkeypatch.setattr(observer_standby, "POLL_S", 0.05)


@contextmanager
def observing(make_loops=_make_loops):
    stop = Flag()
    thread = observer_standby.make_observer_thread("default", make_loops, stop)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def raise_format():
    return Cursor.objects.create(name="format", seq=READABLE_FORMAT + 1)


def holds():
    return Verdict.objects.filter(name="counter_history", state="HOLDS").exists()


def is_standing_by():
    return Cursor.objects.filter(name=STANDBY_CURSOR).exists()


def test_running_observer_stands_by_and_resumes(caplog):
    counter("before").add()
    with observing():
        until(holds)
        newer = raise_format()
        until(is_standing_by)
        counter("meanwhile").add()

        health = read_health(fresh=True)
        assert Cause.NEWER_FORMAT in [problem.cause for problem in health.problems_and_symptoms]
        assert any("newer format" in message.msg for message in health_messages.messages(health))
        assert f"has format {newer.seq}" in caplog.text
        assert set(Verdict.objects.values_list("state", "violations")) == {("UNPROVEN", 0)}
        assert CounterRecord.objects.count() == 1

        newer.delete()
        until(lambda: holds() and CounterRecord.objects.count() == 2)


def test_starting_observer_runs_no_step():
    steps = []
    pruner = ObserverLoop("pruner", LoopRole.PRUNER, lambda: steps.append("prune") or 0)
    raise_format()

    with observing(lambda *_: [pruner]):
        until(is_standing_by)

    assert steps == []


def test_newer_observer_keeps_its_verdicts_and_health_has_only_a_notice():
    counter("before").add()
    until(lambda: call_command("concord", "observe", "--once") or holds())
    Cursor.objects.create(name="observer:newer", seq=raise_format().seq)
    run_sql("UPDATE concord_cursor SET updated_at = 'infinity' WHERE name = 'observer:newer'")

    run_sql(observer_standby._STAND_BY)

    assert holds()
    assert Cause.NEWER_FORMAT in [notice.cause for notice in read_health(fresh=True).notices]


def test_step_that_began_before_the_change_saves_no_violation():
    finding = ViolationRow(subject="gid", ordinal=0, kind="lost", sentence="", evidence={})
    raise_format()

    with pytest.raises(CursorMoved):
        run_if_cursor_unchanged("default", *save_violations("atomicity", [finding]))


@pytest.mark.parametrize("command", ["observe --once", "observe --rebuild", "verify"])
def test_commands_refuse(command):
    newer = raise_format()

    with pytest.raises(CommandError, match=f"has format {newer.seq}"):
        call_command("concord", *command.split())

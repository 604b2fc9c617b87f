"""An observer that starts after PostgreSQL capped its events reports a gap and repairs records."""

import pytest
from django.core.management import call_command
from pytest_django import Settings

from coordination import counter, lock, queue
from coordination.base.observer.records import Verdict, Violation
from coordination.counters.observe.records import CounterRecord
from coordination.locks.observe.records import LockRecord
from tests.support.observing.event_cap import dropped, skip_ids
from tests.support.observing.observer_steps import observe_once, run_sql

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.usefixtures("event_cap")]

VERDICTS = ("mutual_exclusion", "counter_history", "queue_balance")


@pytest.fixture(autouse=True)
def _database_only(settings: Settings) -> None:
    store = {"BACKEND": "database", "USING": "default"}
    settings.COORDINATION = {"NODE": "test", "STORES": {"database": store}, "DEFAULT": "database"}


def states() -> set[str]:
    return {Verdict.objects.get(name=name).state for name in VERDICTS}


def drop_unread_events() -> None:
    skip_ids()
    counter("busy").add_many([1] * 251)
    assert dropped().keys() == {"lock", "counter", "queue"}


def test_gap_is_unproven_and_records_are_repaired() -> None:
    jobs = queue("jobs", visibility=600)
    released, replaced = (lock(name, ttl=600, renew=False).acquire() for name in ("a", "b"))
    counter("stock").add(1)
    jobs.publish("job")
    delivery = jobs.reserve()
    observe_once()
    assert states() == {"HOLDS"}

    released.release()
    replaced.release()
    unseen = lock("c", ttl=600, renew=False).acquire()
    counter("stock").add_many([2, 3])
    jobs.nack(delivery, delay=0)
    drop_unread_events()
    successor = lock("b", ttl=600, renew=False).acquire()
    jobs.ack(jobs.reserve())
    observe_once()
    observe_once()

    assert (states(), Violation.objects.count()) == ({"UNPROVEN"}, 0)
    assert CounterRecord.objects.get(name="stock").value == 6
    records = {each.name: each for each in LockRecord.objects.all()}
    tokens = {name: [each["token"] for each in records[name].holders] for name in "abc"}
    assert tokens == {"a": [], "b": [successor.token], "c": [unseen.token]}

    successor.release()
    unseen.release()
    observe_once()
    assert not LockRecord.objects.exclude(holding=0, gap=False).exists()
    assert not Violation.objects.exists()


def test_verify_is_unproven_while_its_history_lacks_dropped_events(capsys):
    """A lock whose events were all dropped leaves no gap in any sequence of versions."""
    with lock("unseen"):
        pass
    skip_ids()
    counter("busy").add_many([1] * 251)
    observe_once()

    with pytest.raises(SystemExit) as exited:
        call_command("concord", "verify")
    assert exited.value.code == 2
    assert "cannot check all lock events" in capsys.readouterr().out

    run_sql("UPDATE concord_event_gap SET dropped_at = now() - interval '1 year'")
    call_command("concord", "verify")
    assert "cannot check" not in capsys.readouterr().out

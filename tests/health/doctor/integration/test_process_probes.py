"""The doctor's reports on the sweeper, the workers and the other background processes."""

import json
import re
from datetime import timedelta

import pytest
from django.db.models.functions import Now

from coordination.management.subcommands import doctor
from coordination.workers.heartbeats.types import ProcessKind
from tests.support.dashboard import queues
from tests.support.dashboard.workers import forget_workers, tell
from tests.support.databases import ALIASES
from tests.support.health import all_processes_running, observer_reported

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _no_heartbeats():
    forget_workers()
    yield
    forget_workers()


def report(capsys):
    doctor.handle({"json": False, "fail_level": "ERROR"})
    return capsys.readouterr().out


def warnings(capsys):
    doctor.handle({"json": True, "fail_level": "ERROR"})
    return {each["id"]: each["message"] for each in json.loads(capsys.readouterr().out)["messages"]}


def test_the_doctor_has_the_thresholds_of_the_health_status(capsys):
    fresh = Now() + timedelta(hours=1)
    queues.record("flows", ready=5, oldest_s=25, seen_at=fresh)
    queues.record("emails", ready=64, oldest_s=35, seen_at=fresh)
    queues.record("images", dead=3, seen_at=fresh)
    with all_processes_running():
        found = warnings(capsys)
        observer_reported(ago_s=11)
        tell("observe", kind=ProcessKind.OBSERVE, ago_s=11)
        tell("sweep", kind=ProcessKind.SWEEP, ago_s=11)
        stopped = warnings(capsys)

    assert "emails has no consumer. 64 messages" in found["concord.W146"]
    assert "images has dead letters. 3 messages" in found["concord.W147"]
    assert stopped.keys() - found.keys() == {"concord.W145", "concord.W148"}


def test_missing_processes_are_not_good_even_before_the_first_transaction(capsys):
    tell("finish@a", "bank.finish", "bank.decide", ago_s=-100)

    text = report(capsys)

    for name in ("observer", "sweeper", "worker prepare"):
        assert f"warn  {name} " in text
    assert "good  worker finish " in text
    assert "Health: down\n" in text
    assert "down  concord.W180: The prepare worker is not running\n" in text
    assert text.count("concord.W148") == text.count("concord run --only sweep") == 1
    assert re.search(r"^good  redis +Redis ", text, re.MULTILINE)


def test_no_process_at_all_is_reported_once(capsys):
    text = report(capsys)
    doctor.handle({"json": True, "fail_level": "ERROR"})
    document = json.loads(capsys.readouterr().out)

    assert "concord.W145, concord.W148, concord.W180: No background process is running" in text
    assert text.count("manage.py concord run") == 1
    assert [each["cause"] for each in document["health"]["problems"]] == ["all_processes_missing"]
    assert {"concord.W145", "concord.W148"} <= {each["id"] for each in document["messages"]}

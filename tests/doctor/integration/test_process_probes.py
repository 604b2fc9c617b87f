"""The doctor's reports on the sweeper, the workers and the other background processes."""

import json
import re

import pytest

from coordination.doctor import processes
from coordination.management.subcommands import doctor
from coordination.supervisor.roles import Role
from coordination.workers.types import ProcessKind
from tests.support.dashboard.workers import forget_workers, tell
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def _no_heartbeats():
    forget_workers()
    yield
    forget_workers()


def report(capsys):
    doctor.handle({"json": False, "fail_level": "ERROR"})
    return capsys.readouterr().out


def test_missing_and_silent_sweepers_are_reported():
    (stopped,) = processes.probe(Role.SWEEP).messages
    assert "`concord sweep` is not running" in stopped.msg
    tell("sweep@orders-1", kind=ProcessKind.SWEEP, ago_s=100)
    (silent,) = processes.probe(Role.SWEEP).messages
    assert silent.id == "concord.W148"
    assert re.search(r"`concord sweep` has not reported for 1\d\d s", silent.msg)
    tell("sweep@orders-1", kind=ProcessKind.SWEEP)
    found = processes.probe(Role.SWEEP)
    assert (found.detail, found.messages) == ("is running", ())


def test_missing_processes_are_not_good_even_before_the_first_transaction(capsys):
    tell("finish@a", "bank.finish", "bank.decide", ago_s=-100)

    text = report(capsys)

    for name in ("observer", "sweeper", "worker prepare", "worker call"):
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


def test_processes_without_heartbeats_are_unknown_rather_than_good(capsys, settings):
    transactions = settings.COORDINATION["TRANSACTIONS"] | {"MAILBOX": None}
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": transactions}

    assert re.search(r"\?     sweeper +status unknown", report(capsys))

"""With `--json`, stdout has one document, which holds the facts of the text."""

import json
import secrets
from contextlib import suppress

import pytest
from django.core.management import call_command

from coordination import counter, queue
from coordination.workers.beat_reports.repository import read_beats
from tests.support.audit_log import pausing
from tests.support.beat_records import SteppedBeat, age_records
from tests.support.celery_rows import store_messages
from tests.support.databases import ALIASES
from tests.support.observing.observer_steps import observe_once
from tests.support.security.key_rotation import KEYS

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

REASON = ("--reason", "see incident OPS-4410")


@pytest.fixture
def text(capsys):
    def run(*arguments):
        with suppress(SystemExit):
            call_command("concord", *arguments)
        return capsys.readouterr().out

    return run


@pytest.fixture
def document(text):
    return lambda *arguments: json.loads(text(*arguments, "--json"))


def test_beats(document, text):
    assert document("beats") == {"beats": []}
    SteppedBeat("invoices").step().send("invoices", fails=True)
    age_records(100)
    beat_id = read_beats()[0].id

    (beat,) = document("beats")["beats"]

    assert (beat["id"], beat["state"], beat["entries"]) == (beat_id, "stopped", ["invoices"])
    assert beat["last_active_s"] >= 100
    assert [(each["entry"], each["error"]) for each in beat["failing"]] == [
        ("invoices", "TypeError")
    ]
    assert beat["command"] in text("beats")
    assert document("beats", "--dismiss", beat_id, *REASON)["dismissed"] == beat_id


def test_audit_export(document, text):
    with pausing():
        pass

    lines = [json.loads(line) for line in text("audit", "export").splitlines()]

    assert document("audit", "export") == {"entries": lines}
    assert document("audit", "verify")["entries"] == len(lines) == 2


def test_the_plan_of_run(document, text):
    arguments = ("run", "--dry-run", "--except", "observe")
    plan, lines = document(*arguments), text(*arguments).splitlines()

    assert "sweep" in [each["role"] for each in plan["processes"]]
    assert "observe" in [each["name"] for each in plan["skipped"]]
    assert len(lines) == sum(map(len, plan.values()))


def test_rebuild(document, text):
    counter("stock", using="database").add(1)
    observe_once()

    events = document("observe", "--rebuild")["events"]

    assert text("observe", "--rebuild") == f"rebuilt the read models from {events} events\n"


def test_reencrypt_names_the_keys_but_no_secret(document, empty_stores, use_keys):
    use_keys("old")
    queue(f"mail:{secrets.token_hex(4)}", using="redis").publish("hunter2")
    use_keys("new", "old")

    before, after = document("reencrypt", "--dry-run"), document("reencrypt")

    assert [each["status"] for each in before["keys"]] == ["current", "needed"]
    assert after["keys"] == [
        {"id": "new", "status": "current", "values": 1},
        {"id": "old", "status": "unused", "values": 0},
    ]
    assert (before["rewritten"], after["rewritten"], after["incomplete"]) == (0, 1, None)
    assert not any(secret in str([before, after]) for secret in ("hunter2", *KEYS.values()))


def test_celery_tasks_are_masked_and_an_action_prints_one_document(document):
    call = ([4711], {"password": "hunter2"})
    store_messages("held", sends=2, losses=1, call=call)

    (task,) = document("celery-tasks", "--resent")["tasks"]
    discarded = document("celery-tasks", "--discard", "--no-input", *REASON)

    assert ("4711" in task["arguments"], "hunter2" in str(task)) == (True, False)
    assert (discarded["changed"], discarded["skipped"]) == (1, 0)

"""A loss is a health problem until an operator acknowledges exactly what they saw."""

import json
from datetime import UTC, datetime

import pytest
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.utils import timezone

from coordination.base.observer.losses.reports import Loss, LossKind, record_loss
from coordination.base.observer.losses.tables import LossReport
from coordination.base.observer.records import Verdict
from coordination.connections.django_db import database
from coordination.health import tracker
from coordination.health.api import read_health
from coordination.health.losses import acknowledge_loss, read_losses
from coordination.health.records import Incident
from coordination.health.types import Cause
from coordination.runtime import clock
from coordination.security.audit.tables import AuditEntry
from tests.support.dashboard.users import signed_in
from tests.support.databases import ALIASES

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

REASON = "published the messages again"


def lose(messages, store="redis"):
    period = datetime(2026, 1, 1, tzinfo=UTC), datetime(2026, 1, 2, tzinfo=UTC)
    details = {"messages": messages}, ["queue_balance"], [("queue", "redis mail")]
    database.run("default", record_loss(Loss(store, LossKind.DELETED, *period, *details)))


def problems(cause=Cause.DATA_LOST):
    health = read_health(fresh=True)
    return [each for each in (*health.problems, *health.notices) if each.cause is cause]


def open_incidents():
    one, health, now_ms = (
        tracker.IncidentTracker("default"),
        read_health(fresh=True),
        clock.time_ms(),
    )
    one.record(health, now_ms - tracker.OPEN_AFTER_MS)
    one.record(health, now_ms)
    return list(Incident.objects.filter(cause=Cause.DATA_LOST, ended_at=None))


def acknowledge(seen):
    return acknowledge_loss("redis", seen, actor="ada", reason=REASON)


def test_reports_of_a_store_are_one_problem_that_survives_a_rebuild():
    for messages in (5, 5, 2):
        lose(messages)
    call_command("concord", "observe", "--rebuild")
    (problem,) = problems()

    assert (problem.subject, problem.affected[0].name) == ("redis", "mail")
    for text in ("7 messages", "from 2026-01-01 00:00:00 UTC to 2026-01-02", "Queue balance"):
        assert text in str(problem.effect)


def test_acknowledgement_leaves_later_findings_open():
    lose(5)
    seen, incidents = read_losses()[0].seen, open_incidents()
    lose(2)

    assert (acknowledge(seen), acknowledge(seen)) == (1, 0)
    assert problems()[0].params["lost"] == {"messages": 2}
    assert open_incidents() == incidents


def test_acknowledgement_fails_if_an_earlier_finding_was_committed_late():
    lose(5)
    lose(2)
    late = LossReport.objects.earliest("id")
    LossReport.objects.filter(id=late.id).delete()
    seen = read_losses()[0].seen
    late.save()

    assert acknowledge(seen) == 0


def test_only_a_new_loss_opens_an_incident_after_an_acknowledgement():
    lose(5)
    (first,) = open_incidents()
    acknowledge(read_losses()[0].seen)
    lose(5)
    assert open_incidents() == problems() == []
    assert read_losses(incident=first.id)[0].reports[0]["acknowledged_by"] == "ada"
    Incident.objects.update(ended_at=datetime(2026, 1, 2, tzinfo=UTC))
    lose(2)

    assert open_incidents()[0].id != first.id


def test_command_lists_and_acknowledges(capsys):
    lose(5)
    seen = read_losses()[0].seen
    with pytest.raises(SystemExit):
        call_command("concord", "losses")
    assert f"--acknowledge redis {seen}" in capsys.readouterr().out
    for *loss, reason in (("redis", seen, ""), ("redis", "all", REASON), ("other", seen, REASON)):
        with pytest.raises(CommandError):
            call_command("concord", "losses", "--acknowledge", *loss, "--reason", reason)
    call_command("concord", "losses", "--acknowledge", "redis", seen, "--reason", REASON)

    entry = AuditEntry.objects.latest("number")
    assert (entry.action, entry.name, entry.status) == ("acknowledge_loss", "redis", "done")


def test_command_lists_and_acknowledges_as_json(capsys):
    lose(5)
    with pytest.raises(SystemExit):
        call_command("concord", "losses", "--json")
    (loss,) = json.loads(capsys.readouterr().out)["losses"]
    assert (loss["store"], loss["cause"]) == ("redis", "data_lost")

    acknowledge = ("--acknowledge", loss["store"], loss["id"], "--reason", REASON)
    call_command("concord", "losses", *acknowledge, "--json")

    report = json.loads(capsys.readouterr().out)
    assert (report["losses"], report["acknowledged"]) == ([], {"store": "redis", "id": loss["id"]})


def test_pages_lead_to_the_acknowledgement():
    lose(5, "cache stock")
    incident = f"/incidents/{open_incidents()[0].id}/"
    client = signed_in(User.objects.create(username="ada", is_staff=True, is_superuser=True))
    action = "/incidents/losses/acknowledge?name=cache%20stock"
    assert "/incidents/losses/" in client.get("/").text
    for url in (incident, "/incidents/losses/"):
        assert action in client.get(url).text
    client.post(action, {"seen": read_losses()[0].seen, "reason": REASON})

    assert problems() == []
    assert action not in client.get(incident).text


def test_gap_without_a_loss_is_only_a_notice():
    evidence = {"last_gap_at": timezone.now().isoformat()}
    Verdict.objects.create(name="queue_balance", state="UNPROVEN", period_s=1, evidence=evidence)
    assert [each.status for each in problems(Cause.EVENTS_DROPPED)] == ["ok"]
    lose(5)

    assert problems(Cause.EVENTS_DROPPED) == []

"""An outage of the coordinator's database is alerted while it lasts, under one id."""

import secrets
import tempfile
import threading
from datetime import timedelta

import pytest
from django.utils import timezone

from coordination.alerts.delivery import send_pending
from coordination.alerts.outages.alerter import OutageAlerter
from coordination.alerts.tables import AlertDelivery
from coordination.health.api import read_health, reset_health
from coordination.health.records import Incident
from coordination.health.server_checks import database_pool
from coordination.health.tracker import OPEN_AFTER_MS, IncidentTracker
from coordination.health.types import Health, HealthStatus
from coordination.runtime import clock
from tests.support.alerts.mail_settings import use_mail_backend
from tests.support.alerts.receivers import WebhookHandler, receiving
from tests.support.connections.database_outage import database_outage
from tests.support.databases import ALIASES
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


@pytest.fixture(autouse=True)
def hook(settings, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr("coordination.alerts.delivery.BACKOFF_BASE_MS", 1)
    settings.SECRET_KEY = secrets.token_hex()
    use_mail_backend(settings, "locmem")
    with receiving(WebhookHandler) as server:
        url, secret = f"http://127.0.0.1:{server.port}/", "whsec_" + "QUJD" * 11
        webhook = {"URL": url, "SECRET": secret, "PLAIN_HTTP": True}
        alerts = {"WEBHOOK": webhook, "EMAIL": ["ops@example.com"], "MAX_ATTEMPTS": 2}
        settings.COORDINATION = settings.COORDINATION | {"ALERTS": alerts}
        yield server
    database_pool("default").drop()


@pytest.fixture
def _without_redis(settings):
    settings.COORDINATION = settings.COORDINATION | {"TRANSACTIONS": {"MAILBOX": None}}


def process():
    return IncidentTracker("default", OutageAlerter("default").update)


def change_host():
    tempfile.tempdir = tempfile.mkdtemp()


def see_database(*processes):
    for each in processes:
        each.record(Health(status=HealthStatus.OK), clock.time_ms())
    return processes


def see_outage(*processes, lasting_ms=OPEN_AFTER_MS):
    with database_outage("stopped"):
        health, now_ms = read_health(fresh=True), clock.time_ms()
        for each in processes:
            for ago_ms in (lasting_ms, 0, 0):
                each.record(health, now_ms - ago_ms)
        until(lambda: not any(t.name.startswith("concord-alerts-") for t in threading.enumerate()))
        reset_health()
    return processes


def resolve():
    Incident.objects.update(ended_at=timezone.now() - timedelta(seconds=20))
    send_pending()
    AlertDelivery.objects.update(due_at=timezone.now())
    send_pending()


def received(hook):
    """Return what a receiver that drops duplicates gets: each event, and its outage of the day."""
    ids = [headers["webhook-id"] for headers, _ in hook.received]
    unique = dict(zip(ids, hook.payloads(), strict=True)).values()
    return [(each["type"].removeprefix("incident."), each["data"]["id"] % 1000) for each in unique]


@pytest.mark.usefixtures("_without_redis")
def test_each_of_two_outages_has_one_id_and_a_matching_resolution(hook, mailoutbox):
    processes = see_database(process(), process())
    for number in (1, 2):
        see_outage(*processes)
        assert received(hook)[-1] == ("opened", number)
        see_database(*processes)
        assert send_pending() == 0
        assert Incident.objects.get(ended_at=None).id == hook.payloads()[-1]["data"]["id"]
        resolve()
        see_database(*processes)

    assert received(hook) == [("opened", 1), ("closed", 1), ("opened", 2), ("closed", 2)]
    assert len({each.extra_headers["Message-ID"] for each in mailoutbox}) == 4
    assert len(hook.received) == len(mailoutbox) == 6


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("shares", ["host", "redis"])
def test_process_that_starts_during_a_later_outage_uses_its_id(hook, shares, request):
    if shares == "host":
        request.getfixturevalue("_without_redis")
    (first,) = see_database(*see_outage(process()))
    resolve()
    see_database(first)
    if shares == "redis":
        change_host()

    see_outage(process(), first)

    assert len({headers["webhook-id"] for headers, _ in hook.received[2:]}) == 1
    assert received(hook)[2:] == [("opened", 2)]


@pytest.mark.usefixtures("_without_redis")
def test_process_that_shares_nothing_guesses_the_id_and_corrects_a_wrong_guess_later(hook):
    (first,) = see_outage(*see_database(process()))
    change_host()
    see_database(*see_outage(process()), first)
    resolve()
    assert received(hook) == [("opened", 1), ("closed", 1)]

    change_host()
    see_database(*see_outage(process()))
    send_pending()

    assert received(hook)[2:] == [("opened", 2)]


def test_outage_is_recorded_and_resolved_although_its_witness_has_died(hook):
    see_outage(*see_database(process()))
    see_database(process())
    resolve()

    assert received(hook) == [("opened", 1), ("closed", 1)]


def test_alert_that_failed_during_the_outage_keeps_its_id_afterwards(hook):
    hook.replies = [500, 500]
    see_database(*see_outage(process()))

    assert (send_pending(), len(hook.received), received(hook)) == (1, 3, [("opened", 1)])


def test_short_outage_is_neither_alerted_nor_recorded(hook):
    see_database(*see_outage(process(), lasting_ms=OPEN_AFTER_MS - 1))

    assert (hook.received, Incident.objects.count()) == ([], 0)

"""Alerts reach a real webhook endpoint and a real mail server once, in order, despite failures."""

import re
import threading
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path

import pytest
from django.core.mail.backends.base import BaseEmailBackend
from django.db import connection
from django.urls import reverse
from django.utils import timezone

from coordination.alerts import delivery, repository
from coordination.alerts.delivery import send_pending, send_test, send_until
from coordination.alerts.tables import AlertDelivery
from coordination.base.observer.polling_loop import PollIntervals
from coordination.health.records import Incident
from coordination.runtime.wakeup import Wakeup
from tests.support.alerts.mail_settings import use_mail_backend
from tests.support.alerts.receivers import SmtpHandler, WebhookHandler, receiving
from tests.support.dashboard import caches, queues
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

MANUAL = Path(__file__).resolve().parents[3] / "docs/operations/alerts.md"
SECRET, OLD_SECRET, WRONG_SECRET = (
    f"whsec_{b64encode(bytes([n]) * 32).decode()}" for n in range(3)
)
PATH_SECRET = "T0KEN-in-the-path"


@pytest.fixture
def configure(settings):
    def update(**options):
        alerts = {"TIMEOUT": 60, **settings.COORDINATION.get("ALERTS", {}), **options}
        settings.COORDINATION = {**settings.COORDINATION, "ALERTS": alerts}

    return update


@pytest.fixture
def hook(configure):
    with receiving(WebhookHandler) as server:
        url = f"http://127.0.0.1:{server.port}/{PATH_SECRET}"
        configure(WEBHOOK={"URL": url, "SECRET": [SECRET, OLD_SECRET], "PLAIN_HTTP": True})
        yield server


@pytest.fixture
def smtp(configure, settings):
    with receiving(SmtpHandler) as server:
        use_mail_backend(settings, "smtp", host="127.0.0.1", port=server.port)
        configure(EMAIL={"TO": "ops@example.com", "FROM": "Concord <concord@example.com>"})
        yield server


def incident(subject="redis", *, ended_s_ago=None, cause="store_unreachable"):
    now = timezone.now()
    return Incident.objects.create(
        cause=cause,
        subject=subject,
        status="down",
        started_at=now - timedelta(days=3),
        ended_at=None if ended_s_ago is None else now - timedelta(seconds=ended_s_ago),
    )


def close_all(ago=timedelta(0)):
    Incident.objects.update(ended_at=timezone.now() - ago)


def make_due():
    AlertDelivery.objects.update(due_at=timezone.now() - timedelta(seconds=1))


def events(hook):
    return [payload["type"].removeprefix("incident.") for payload in hook.payloads()]


@pytest.fixture(autouse=True)
def _no_retry_by_itself(monkeypatch):
    """Let only `make_due` end a backoff, however slow the machine is."""
    monkeypatch.setattr("coordination.alerts.delivery.BACKOFF_BASE_MS", 300_000)


@contextmanager
def senders(count, wakeups=None):
    """Run senders that poll often, or else that only `wakeups` and pending alerts wake."""
    stop, poll_s = threading.Event(), 3_600 if wakeups else 0.2
    with pytest.MonkeyPatch.context() as patch, ThreadPoolExecutor(count) as pool:
        patch.setattr(delivery, "POLL", PollIntervals(busy_s=poll_s, idle_s=poll_s))
        running = [pool.submit(send_until, stop, wakeups) for _ in range(count)]
        try:
            yield
        finally:
            stop.set()
    for each in running:
        each.result()
    until(lambda: not sender_threads())


def sender_threads():
    return [each for each in threading.enumerate() if each.name.startswith("concord-alerts-")]


def wait_for_sent(count):
    until(lambda: AlertDelivery.objects.filter(state="sent").count() == count)


@pytest.mark.cases(quick=1)
def test_opening_and_closing_are_sent_on_both_channels(hook, smtp, configure):
    configure(DASHBOARD_URL="https://example.com")
    row = incident("line\nbreak 锁")
    assert (send_pending(), send_pending()) == (2, 0)
    close_all()
    assert (send_pending(), send_pending()) == (2, 0)

    link = "https://example.com" + reverse("dashboard:incident", args=[row.id])
    opened, closed = (payload["data"] for payload in hook.payloads())
    assert events(hook) == ["opened", "closed"]
    assert (opened["cause"], opened["subject"], opened["url"]) == (row.cause, row.subject, link)
    assert (opened["ended_at"], bool(closed["ended_at"])) == (None, True)
    first, second = smtp.received
    assert "] Down: " in first["Subject"]
    assert "] Resolved: " in second["Subject"]
    assert (first["To"], first["From"]) == ("ops@example.com", "Concord <concord@example.com>")
    assert str(row.problem.fix) in first.get_content()
    assert link in second.get_content()


def test_documented_function_verifies_the_signature(hook):
    (source,) = re.findall(r"```python\n(import base64.*?)```", MANUAL.read_text(), re.DOTALL)
    names = {}
    exec(source, names)  # noqa: S102
    verify = names["is_authentic"]
    incident()
    send_pending()
    ((headers, body),) = hook.received

    assert verify(SECRET, headers, body)
    assert verify(OLD_SECRET, headers, body)
    assert not verify(WRONG_SECRET, headers, body)
    assert not verify(SECRET, headers, body + b" ")
    assert not verify(SECRET, {}, body)


def test_concurrent_senders_send_each_alert_once_and_in_order(hook, smtp):
    ids = [incident(f"store{n}", ended_s_ago=0).id for n in range(15)]
    with senders(4):
        wait_for_sent(60)

    sent = [(payload["data"]["id"], payload["type"]) for payload in hook.payloads()]
    assert sorted(sent, key=lambda each: each[0]) == [
        (each, event) for each in ids for event in ("incident.opened", "incident.closed")
    ]
    assert len(smtp.received) == len({each["Message-ID"] for each in smtp.received}) == 30


def test_closing_waits_for_the_retry_of_its_opening(hook):
    incident(ended_s_ago=0)
    hook.replies = [503]
    assert (send_pending(), send_pending()) == (0, 0)
    assert events(hook) == ["opened"]

    make_due()
    assert send_pending() == 2
    first, second, third = (headers["webhook-id"] for headers, _ in hook.received)
    assert events(hook) == ["opened", "opened", "closed"]
    assert first == second != third


def test_attempts_are_limited_and_errors_show_no_secret(hook, smtp, configure, caplog):
    configure(MAX_ATTEMPTS=2)
    incident()
    hook.replies, smtp.replies = ["no-status", 302], [f"451 {PATH_SECRET}"] * 2
    for _ in range(3):
        assert send_pending() == 0
        make_due()

    assert set(AlertDelivery.objects.values_list("state", "attempts", "error")) == {
        ("failed", 2, "HTTP status 302"),
        ("failed", 2, "SMTPDataError (451)"),
    }
    assert "BadStatusLine" in caplog.text
    assert PATH_SECRET not in caplog.text
    close_all()
    assert send_pending() == 2


def test_claim_of_a_dead_sender_passes_on_after_its_lease(hook):
    incident()
    repository.create_missing("webhook")
    lost = repository.claim_next("webhook", lease_ms=600_000)
    assert send_pending() == 0

    make_due()
    current = repository.claim_next("webhook", lease_ms=600_000)
    repository.schedule_retry(lost, "late", delay_ms=0)
    repository.mark_failed(lost, "late")
    assert (current.attempt, send_pending()) == (2, 0)

    make_due()
    assert send_pending() == 1
    assert hook.received[0][0]["webhook-id"] == lost.alert.id


def test_alert_that_kills_its_senders_runs_out_of_attempts(hook, configure):
    configure(MAX_ATTEMPTS=1)
    incident()
    repository.create_missing("webhook")
    repository.claim_next("webhook", lease_ms=0)

    assert (send_pending(), hook.received) == (0, [])
    assert AlertDelivery.objects.get().state == "failed"


def test_new_channel_skips_past_incidents_and_unknown_causes(hook):
    incident("past", ended_s_ago=repository.LOOKBACK_S + 60)
    incident("newer", cause="of_a_newer_version")
    incident("open")
    send_pending()

    assert [payload["data"]["subject"] for payload in hook.payloads()] == ["open"]


def test_old_deliveries_expire_and_are_pruned_with_their_incident(hook):
    incident()
    hook.replies = [500]
    send_pending()
    close_all(ago=timedelta(days=2))
    make_due()
    repository.prune()
    assert (send_pending(), AlertDelivery.objects.count()) == (0, 1)

    with connection.cursor() as cursor:
        cursor.execute("DELETE FROM concord_incident")
    repository.prune()
    assert not AlertDelivery.objects.exists()


def test_hanging_webhook_does_not_delay_email(hook, smtp):
    hook.responding.clear()
    incident("first")
    with senders(1):
        until(lambda: hook.received)
        incident("second")
        wait_for_sent(2)
        assert len(smtp.received) == 2
        hook.responding.set()
        wait_for_sent(4)


def test_a_sender_needs_no_poll_for_a_pending_alert_or_after_a_wakeup(hook):
    incident("leased")
    repository.create_missing("webhook")
    repository.claim_next("webhook", lease_ms=1_500)
    wakeup = Wakeup()
    with senders(1, {"webhook": wakeup}):
        wait_for_sent(1)
        close_all()
        wakeup.notify()
        wait_for_sent(2)

    assert events(hook) == ["opened", "closed"]


def test_stopping_does_not_wait_for_a_hanging_mail_server(smtp):
    smtp.responding.clear()
    incident()
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(send_until, stop)
        try:
            until(lambda: smtp.received)
            stop.set()
            running.result(timeout=30)
            assert sender_threads()
        finally:
            stop.set()
            smtp.responding.set()
            until(lambda: not sender_threads())


def test_unresponsive_webhook_fails_at_the_deadline(hook, configure):
    configure(TIMEOUT=0.05)
    hook.responding.clear()

    assert send_test() == {"webhook": "TimeoutError"}


class HangingBackend(BaseEmailBackend):
    released = threading.Event()

    def send_messages(self, email_messages):
        return self.released.wait()


def test_email_backend_without_a_timeout_fails_at_the_deadline(configure, settings):
    use_mail_backend(settings, f"{__name__}.HangingBackend")
    configure(TIMEOUT=0.02, EMAIL=["ops@example.com"])
    try:
        assert send_test() == {"email": "TimeoutError"}
    finally:
        HangingBackend.released.set()


def test_test_alert_is_marked_and_not_stored(hook, smtp):
    assert send_test() == {"webhook": "sent", "email": "sent"}
    assert events(hook) == ["test"]
    assert "Test alert" in smtp.received[0]["Subject"]
    assert not AlertDelivery.objects.exists()


def test_without_a_channel_senders_end_at_once():
    incident()
    send_until(threading.Event())

    assert (send_pending(), AlertDelivery.objects.count()) == (0, 0)


@pytest.mark.parametrize(
    ("cause", "subject", "label"),
    [("dead_letters", "other emails", "emails (other)"), ("cache_dead_letters", "rates", "rates")],
)
def test_the_end_of_growing_dead_letters_says_how_many_wait_now(cause, subject, label):
    caches.record("rates", journal={"dead": 21_000})
    queues.record("emails", store="other", dead=21_000)
    incident(subject, cause=cause, ended_s_ago=1)
    Incident.objects.update(params={"count": 30_000, "grows": True})
    repository.create_missing("webhook")
    AlertDelivery.objects.filter(event="opened").update(state="sent")

    summary = repository.claim_next("webhook", lease_ms=1).alert.summary

    assert summary.endswith(f"{label} have stopped growing; 21,000 still wait")

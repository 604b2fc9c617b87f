"""A page shows what was not recorded as unknown, and forgets no acknowledged violation."""

from datetime import UTC, datetime, timedelta

import pytest
from django.utils import timezone

from coordination.base.observer.records import Verdict
from coordination.celery_outbox.tables import CeleryMessage
from coordination.locks.observe.records import LockGrant
from coordination.transactions.observe.records import TransactionRecord
from dashboard.celery_tasks.rows import CeleryMessageRow
from dashboard.format.guarantee_descriptions import GUARANTEES
from dashboard.locks.rows import LockGrantRow
from dashboard.tags.concord import grant_state
from dashboard.verdicts.queries import get_verdict
from tests.support.dashboard.transactions import Story, observe
from tests.support.dashboard.users import signed_in, viewer

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


def holds(name, **more):
    Verdict.objects.create(
        name=name, state="HOLDS", checked=7, checked_at=timezone.now(), period_s=3_600, **more
    )


def test_no_verdict_denies_an_acknowledged_violation():
    for name in GUARANTEES:
        holds(name, acknowledged=1)

        verdict = get_verdict(name).to_json()

        assert str(verdict["summary"]) == "No open violation, 1 acknowledged."
        assert str(verdict["caption"]).endswith(", 1 violation acknowledged")


def test_unreachable_database_has_no_count_of_prepared_branches():
    unseen = {"seen": False, "reason": "bank_b is down", "prepared": 0}
    holds("atomicity", evidence={"databases": {"bank_b": unseen}})

    text = signed_in(viewer()).get("/verdicts/atomicity/").text

    assert "bank_b is down" in text
    assert '0<span class="ponly"> prepared' not in text


def test_transaction_whose_first_event_was_lost_has_no_start():
    story = Story().committed()
    observe(story)
    TransactionRecord.objects.update(begun_at=None, gap=True)
    client = signed_in(viewer())

    for path in ("/transactions/", f"/transactions/{story.gid}/"):
        text = client.get(path).text
        assert story.gid in text
        assert "1970-01-01" not in text


def grant(ended):
    start = datetime(2027, 1, 1, tzinfo=UTC)
    times = {"until": start + timedelta(seconds=30), "ended_at": start + timedelta(hours=5)}
    return LockGrantRow.from_record(LockGrant(token=1, granted_at=start, ended=ended, **times))


def test_expired_grant_ends_with_its_lease_and_not_with_the_next_request():
    assert grant("expired").held_ms(0) == 30_000


def test_grant_whose_end_was_lost_is_not_called_released():
    assert "Released" not in grant_state("unseen")
    assert grant("unseen").held_ms(0) is None


@pytest.mark.parametrize(
    ("state", "error", "duration_ms"),
    [
        ("discarded", "WorkerLostError", None),
        ("expired", "", None),
        ("discarded", "ValueError", 9_000),
        ("succeeded", "", 9_000),
    ],
)
def test_celery_run_does_not_last_until_its_row_is_given_up(state, error, duration_ms):
    times = {"started_us": 1_000_000, "ended_us": 10_000_000, "eta_us": 0, "sent_us": 0}
    stored = CeleryMessage(state=state, error=error, retries=0, **times)

    assert CeleryMessageRow.of(stored, "default").duration_ms == duration_ms

"""Tracebacks of the project's code: where they come from, who sees them, and their limits."""

import logging
from contextlib import suppress
from datetime import timedelta

import pytest
from django.db import transaction
from django.urls import reverse
from django.utils import timezone

from coordination import Saga, TransactionAborted, distributed_transaction, queue
from coordination.base.observer.polling_loop import drain
from coordination.locks import task_handlers
from coordination.locks.continuations import runner
from coordination.locks.continuations.tables import Continuation
from coordination.queues.observe.pipeline import make_pruner
from coordination.queues.observe.records import MessageRecord
from coordination.runtime.process_identity import identity
from coordination.security import failures
from coordination.security.tables import Failure
from coordination.transactions.branches import step_failures
from coordination.transactions.branches.step_failures import Sequel
from coordination.transactions.core.types import BranchWork, Form, Mode
from dashboard.format.links import lock_url, message_url
from tests.support.dashboard.users import make_user, signed_in
from tests.support.databases import WITH_LEDGERS
from tests.support.logged_errors import logged_errors
from tests.support.observing.observer_steps import observe_once, run_sql
from tests.support.queues.consumption import one
from tests.support.security.secret_participants import failing

pytestmark = [*WITH_LEDGERS, pytest.mark.usefixtures("empty_stores")]

SECRET = "order-77 password=hunter2"


class Irreversible(Saga):
    name = "test.secret.irreversible"
    using = "bank_b"
    external = False

    def action(self, ctx, secret):
        pass

    def compensate(self, ctx, secret):
        failing.run(secret)


class FailingHook(Irreversible):
    name = "test.secret.failing_hook"

    def compensate(self, ctx, secret):
        transaction.on_commit(lambda: failing.run(secret), using=self.using)


def run(*names, protocol="2pc", **args):
    with (
        suppress(TransactionAborted),
        distributed_transaction("t", protocol=protocol, deadline=60) as tx,
    ):
        for name in names:
            tx.enlist(f"test.secret.{name}", secret=SECRET, **args)
    return tx.gid


def reject():
    (q := queue("letters", using="redis")).publish(1)
    delivery = one(q)
    try:
        failing.run(SECRET)
    except ValueError as error:
        delivery.reject(error=error)
    return delivery.id


def test_each_step_of_a_participant_is_captured_but_not_a_no_vote(use_keys, caplog):
    use_keys("new")
    gids = {
        "duplicate prepare": run("duplicate"),
        "failing_hold reserve": run("failing_hold"),
        "failing_hold confirm": run("failing_hold", step="confirm"),
        "irreversible compensate": run("irreversible", "refusing", protocol="saga"),
    }
    for step, gid in gids.items():
        (saved,) = failures.recent("transaction", gid)
        assert (saved.step, saved.part, saved.worker) == (f"test.secret.{step}", "1", identity())
        assert "[redacted]" in saved.texts["traceback"]  # for the argument `secret`
        assert "cross_database_guard.call" not in saved.texts["traceback"]
        assert f"{step} failed for transaction {gid}, attempt 1" in caplog.text
    assert ("in compensate" in caplog.text, "order-77" in caplog.text) == (True, False)


def test_participant_logs_no_error_if_its_caller_gets_the_exception_or_it_is_retried(caplog):
    run("duplicate")
    run("failing_hold")
    run("irreversible", "refusing", protocol="saga")
    assert logged_errors(caplog) == []


@pytest.mark.parametrize(
    ("sequel", "attempts", "errors"),
    [(Sequel.NO_VOTE, 1, 1), (Sequel.RETRY, 7, 0), (Sequel.ENDLESS_RETRY, 7, 1)],
)
def test_participant_in_a_worker_logs_at_most_one_error(sequel, attempts, errors, caplog):
    for attempt in range(1, attempts + 1):
        work = BranchWork(
            gid="g",
            seq=1,
            participant="p",
            using="default",
            mode=Mode.XA,
            form=Form.PREPARE,
            attempt=attempt,
        )
        step_failures.capture(work, "step", KeyError("x"), sequel)
    assert logged_errors(caplog) == ["KeyError"] * errors


def test_commit_hook_of_a_compensation_logs_an_error(caplog):
    run("failing_hook", "refusing", protocol="saga")
    assert logged_errors(caplog) == ["ValueError"]


def test_pages_show_the_masked_text_to_viewers_only(use_keys, settings):
    settings.COORDINATION = settings.COORDINATION | {"CONTINUATIONS": ["test.*"]}
    use_keys("new")
    gid, message = run("failing_hold"), reject()
    task_handlers.run_locked("secret", failing.s(SECRET), op_id="1", using="redis")
    with pytest.raises(RuntimeError):
        runner.run(Continuation.objects.get().id, 1)
    observe_once()
    rows = {
        "transaction": gid,
        "messagerecord": MessageRecord.objects.first().pk,
        "failure": Failure.objects.first().pk,
    }
    pages = [reverse(f"admin:coordination_{model}_change", args=[pk]) for model, pk in rows.items()]
    pages += [
        f"/transactions/{gid}/",
        message_url("redis", message),
        lock_url("redis", "lock", "secret"),
    ]
    viewer = signed_in(make_user("vera", "view_dashboard", is_staff=True))
    stranger = signed_in(make_user("sam", is_staff=True))
    shown = ["in failing", "cannot use ", identity()]

    for page in pages:
        text = viewer.get(page).text
        assert [each for each in [*shown, "hunter2", "[encrypted]"] if each in text] == shown, page
        assert "cannot use" not in stranger.get(page).text
    asked = {"name": "redis lock secret", "reason": "ticket 4711 needs the value"}
    assert (
        "hunter2"
        in signed_in(make_user("root", is_superuser=True)).post("/reveal/lock", asked).text
    )
    assert "hunter2" not in viewer.post("/reveal/lock", asked).text
    use_keys("old")
    assert "does not list" in viewer.get(pages[2]).text


def fail(name, **fields):
    site = failures.FailureSite(object="message", name=name, step="handler", **fields)
    failures.capture(ValueError("\0"), site, log=logging.getLogger(__name__))


def test_table_is_bounded_and_retries_do_not_displace_a_dead_letter(monkeypatch):
    for limit, value in {"ATTEMPTS_MAX": 2, "ROWS_MAX": 3, "PRUNE_EVERY": 1}.items():
        monkeypatch.setattr(failures, limit, value)
    fail("dead", dead_letter=True)
    for name in "abcdeeee":
        fail(name)
    names = Failure.objects.order_by("id").values_list("name", flat=True)
    assert list(names.all()) == ["dead", "d", "e", "e"]

    for days, left in [(8, ["dead"]), (31, [])]:
        Failure.objects.update(at=timezone.now() - timedelta(days=days))
        drain(make_pruner().step)
        assert list(names.all()) == left


def test_blocked_table_is_tried_once_and_does_not_stop_the_consumer(caplog, monkeypatch):
    monkeypatch.setattr(failures, "DEADLINE_MS", 100)
    monkeypatch.setattr(failures, "PAUSE_FACTOR", 10**6)
    with transaction.atomic():
        run_sql("LOCK TABLE concord_failure")
        fail("first")
    reject()

    assert queue("letters", using="redis").stats().dead == 1
    assert (caplog.text.count("Could not save"), "in failing" in caplog.text) == (1, True)
    assert not Failure.objects.exclude(name="first").exists()

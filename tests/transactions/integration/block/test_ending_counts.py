"""Every shared commit is counted once, by name and error, also if it fails early."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from django.db import DatabaseError, OperationalError, connections, transaction

from coordination import distributed_atomic
from coordination.base.observer.polling_loop import drain
from coordination.health.server_checks import database_pool
from coordination.runtime import clock
from coordination.transactions.block import unrecorded_endings
from coordination.transactions.block.decided_commit import DecidedCommit
from coordination.transactions.core.endings import summarize
from coordination.transactions.endings import queries, reporter, statements
from coordination.transactions.endings.records import CommitCount
from coordination.transactions.observe.records import TransactionRecord
from tests.support.observing.observing import an_observer, move
from tests.support.transactions.block.writes import (
    add,
    closing,
    four_ledgers,
    list_databases,
    recorded,
    unreachable,
)
from tests.support.transactions.ending_counts import a_count, store
from tests.support.transactions.ledger import execute
from tests.support.waiting import pass_time, until

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.cases(oldest=1),
]

BOTH = ("default", "bank_a")
THREAD = reporter.report.__self__._thread
IS_ENABLED = reporter.is_enabled
CHILD = """
CREATE TABLE child (parent int REFERENCES ledger (id) DEFERRABLE INITIALLY DEFERRED);
CREATE FUNCTION check_child() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF NEW.parent IS NULL THEN RAISE check_violation USING MESSAGE = 'card 424242'; END IF;
    PERFORM pg_sleep(0.6); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER later AFTER INSERT ON child DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION check_child()"""


@pytest.fixture(autouse=True)
def _reporting(four_ledgers, monkeypatch, settings):
    list_databases(settings, *BOTH)
    monkeypatch.setattr(reporter, "is_enabled", lambda: True)
    monkeypatch.setattr(reporter, "PAUSE_S", 0)
    monkeypatch.setattr(reporter, "RETRY_S", 0.05)
    execute("bank_a", CHILD)
    yield
    until(lambda: not THREAD.is_running)
    execute("bank_a", "DROP TABLE child; DROP FUNCTION check_child")


def checkout(step=lambda: None):
    with transaction.atomic():
        add(*BOTH)
        step()


def in_bank(sql):
    return partial(execute, "bank_a", sql)


def notify_both():
    for using in BOTH:  # a single one would decide, and not prepare
        execute(using, "NOTIFY orders")


def swallow(then=lambda: None):
    with suppress(DatabaseError):
        execute("bank_a", "INSERT INTO ledger VALUES (1, 424242)")
    then()


def latest_error(summary):
    return summary.latest_failure.error if summary.failed else ""


def counted():
    """Return the summaries, after checking that every reader has the same counts."""

    def figures(rows):
        return [(row.name, row.done, row.refused, row.failed, latest_error(row)) for row in rows]

    until(lambda: not THREAD.is_running)
    recorded()
    drain(an_observer(None).step)
    rows = queries.summaries(900).rows
    assert figures(rows) == figures(queries.summaries(86_400).rows) == figures(of_health())
    return rows


def of_health():
    pool = database_pool("default")
    return summarize(queries.recent_endings(pool, window_ms=600_000, deadline_ms=30_000))


FAILURES = {
    "deferred": (in_bank("INSERT INTO child VALUES (424242)"), 'constraint "child_parent_fkey"'),
    "immediate": (in_bank("INSERT INTO ledger VALUES (1, 424242)"), "IntegrityError: duplicate"),
    "trigger": (in_bank("INSERT INTO child VALUES (NULL)"), "CheckViolation (SQLSTATE 23514)"),
    "value": (in_bank("INSERT INTO child VALUES ('x424242')"), "DataError"),
    "swallowed": (swallow, "swallowed error in database 'bank_a': IntegrityError"),
    "went_on": (partial(swallow, partial(add, "default")), "swallowed error in database 'bank_a'"),
    "recorded": (notify_both, "cannot PREPARE"),
}


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(("step", "error"), FAILURES.values(), ids=FAILURES)
def test_a_failure_counts_once_with_its_label_and_error(step, error):
    checkout()
    for _ in range(2):
        with suppress(DatabaseError):
            checkout(step)

    (summary,) = counted()

    assert (summary.name, summary.done, summary.failed) == ("checkout", 1, 2)
    assert len(summary.errors) == 1
    assert error in latest_error(summary)
    assert "424242" not in latest_error(summary)


@pytest.mark.usefixtures("through_coordinator")
def test_an_abort_in_the_coordinator_counts_once():
    with pytest.raises(DatabaseError):
        checkout(in_bank("NOTIFY orders"))

    assert [summary.failed for summary in counted()] == [1]


def test_an_unsupported_commit_and_an_unreachable_database_are_failures(settings):
    with unreachable("bank_a"), pytest.raises(OperationalError):
        checkout()
    list_databases(settings, *BOTH, NEVER_PREPARE=list(BOTH))
    with pytest.raises(DatabaseError):
        checkout()

    unsupported, down = counted()[0].errors

    assert "NEVER_PREPARE" in unsupported.error
    assert "no_such_database" in down.error


def test_ordinary_rollbacks_and_a_failed_hook_are_no_failures():
    with pytest.raises(KeyError):
        checkout({}.popitem)
    checkout(partial(transaction.set_rollback, True))
    with pytest.raises(DatabaseError), transaction.atomic():
        execute("default", "SELECT 1")
        execute("bank_a", "INSERT INTO child VALUES (2)")
    with pytest.raises(DatabaseError):
        checkout(partial(transaction.on_commit, in_bank("SELECT 1 / 0")))

    assert [(summary.done, summary.total) for summary in counted()] == [(1, 1)]


def test_a_no_vote_is_a_refusal():
    move()
    declined = move(500)

    (summary,) = counted()

    assert (summary.done, summary.refused, summary.failed) == (1, 1, 0)
    assert summary.errors[0].last_gid == declined


def test_a_deadlock_is_counted():
    barrier = threading.Barrier(2)

    @distributed_atomic(*BOTH, name="transfer")
    def transfer(first, second):
        add(first)
        barrier.wait(60)
        add(second)

    with ThreadPoolExecutor(2) as threads:
        for order in (BOTH, BOTH[::-1]):
            threads.submit(closing, partial(transfer, *order))

    (summary,) = counted()
    assert (summary.done, summary.failed, summary.deadlocks) == (1, 1, 1)
    assert "deadlock detected" in latest_error(summary)


def test_the_duration_covers_deferred_triggers_and_the_last_step(monkeypatch):
    apply = DecidedCommit._apply
    monkeypatch.setattr(DecidedCommit, "_apply", lambda self: (pass_time(0.6), apply(self)))
    checkout(in_bank("INSERT INTO child VALUES (1)"))

    (summary,) = counted()

    record = TransactionRecord.objects.get()
    assert (record.ended_at - record.begun_at).total_seconds() >= 0.6
    assert summary.done == 1
    assert summary.longest_ms >= summary.mean_ms >= 1200


def test_a_fast_commit_and_a_projects_test_report_nothing(monkeypatch):
    monkeypatch.setattr(unrecorded_endings, "SLOW_S", 60)
    checkout()
    monkeypatch.setattr(reporter, "is_enabled", IS_ENABLED)
    with pytest.raises(DatabaseError):
        checkout(swallow)

    assert not THREAD.is_running
    assert not queries.has_endings()


@contextmanager
def without_the_table():
    execute("default", "ALTER TABLE concord_commit_count RENAME TO hidden")
    try:
        yield
    finally:
        execute("default", "ALTER TABLE hidden RENAME TO concord_commit_count")


def test_nothing_needs_the_table():
    with without_the_table():
        checkout()
        with pytest.raises(DatabaseError):
            checkout(swallow)
        until(lambda: not THREAD.is_running)
        recorded()
        drain(an_observer(None).step)
        assert queries.summaries(900).rows == []
        assert of_health()[0].done == TransactionRecord.objects.count() == 1


def test_counts_wait_in_a_bounded_buffer_that_a_child_does_not_inherit(monkeypatch):
    monkeypatch.setattr(reporter, "PENDING_MAX", 2)
    with monkeypatch.context() as outage:
        outage.setitem(connections.settings["default"], "NAME", "no_such_database")
        with THREAD.mutex:
            for name in "abcde":
                reporter.report(a_count(name))
            if (child := os.fork()) == 0:
                os._exit(len(reporter.report.__self__._pending))
        assert os.waitpid(child, 0)[1] == 0
        pass_time(0.2)
        assert THREAD.is_running

    assert {summary.name: summary.failed for summary in counted()} == {"a": 1, "b": 1, "": 3}


def test_storage_is_bounded_and_pruned():
    now_ms = clock.time_ms()
    store(*(a_count(f"order-{n}", error="bad", last_ms=now_ms) for n in range(600)))
    assert CommitCount.objects.count() == 3 * (2 * statements.ERRORS_MAX + 1)
    assert sum(summary.failed for summary in queries.summaries(900).rows) == 600

    execute("default", "UPDATE concord_commit_count SET bucket = bucket - interval '8 days'")
    store(a_count())

    assert CommitCount.objects.count() == 3

"""A `@once` task that loses its database is postponed, or else waits for a curable error."""

from contextlib import ExitStack, nullcontext

import pytest
from celery.exceptions import Retry
from django.db import DatabaseError, OperationalError, connection, transaction

from coordination import once
from coordination.celery_outbox.core.row_header import HEADER
from coordination.celery_outbox.core.states import CRASHES_MAX
from coordination.celery_outbox.message_runs import MessageRun, RunPostponed, current_run
from coordination.celery_outbox.once import running
from coordination.connections import database_waits
from coordination.connections.database_errors import ErrorKind, classify
from coordination.connections.django_db import deadlines
from coordination.exceptions import StoreUnavailable
from tests.support.celery_outbox.in_process import effects, write
from tests.support.connections.database_outage import database_outage
from tests.support.transactions.ledger import execute

pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.usefixtures("as_in_production"),
]

SLOW_COMMIT = """
CREATE TEMP TABLE slow (n int);
CREATE FUNCTION pg_temp.sleep() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN PERFORM pg_sleep(0.6); RAISE division_by_zero; END';
CREATE CONSTRAINT TRIGGER sleep AFTER INSERT ON slow INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION pg_temp.sleep();
INSERT INTO slow VALUES (1)"""


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(database_waits, "PAUSE_S", 0.01)


@pytest.fixture
def run_task(shop, settings):
    """Return a function that runs a task for a given `MessageRun`, as a worker would."""
    settings.COORDINATION = settings.COORDINATION | {"CELERY_OUTBOX": False}

    def run_task(run, body=lambda: None, *, during=None):
        @shop.task(name="shop.credit", before_start=lambda *_: current_run.set(run))
        @once
        def credit():
            write("credit")
            body()
            return "done"

        credit.delay()
        token = current_run.set(None)
        try:
            with during or nullcontext():
                return shop.run()
        finally:
            current_run.reset(token)

    return run_task


def covered(**fields):
    return MessageRun(row_id="row", may_postpone=True, **fields)


def lose_connection():
    execute("default", "SELECT pg_terminate_backend(pg_backend_pid())")


@pytest.mark.parametrize(("left", "error"), [(2, RunPostponed), (1, StoreUnavailable)])
def test_read_only_database_counts_as_a_crash_and_so_fails_the_task_at_last(run_task, left, error):
    run = covered(crashes=CRASHES_MAX - left)

    result = run_task(run, during=database_outage("read-only"))

    assert (type(result), run.is_cut_off, effects()) == (error, error is RunPostponed, [])


def test_unstarted_task_is_postponed_without_a_crash(run_task):
    run = covered(crashes=CRASHES_MAX - 1)

    result = run_task(run, during=database_outage("stopped"))

    assert isinstance(result, RunPostponed)
    assert (run.is_cut_off, run.once_record, effects()) == (False, None, [])


def test_task_that_is_cut_off_is_postponed_without_its_continuations(run_task):
    run = covered()

    def replace_and_lose_connection():
        run.continuations.append("replacement")
        lose_connection()

    result = run_task(run, replace_and_lose_connection)

    assert isinstance(result, RunPostponed)
    assert (run.is_cut_off, run.continuations, effects()) == (True, [], [])


def test_last_allowed_crash_fails_with_the_error_of_the_database(run_task):
    starts = []

    def start_and_lose_connection():
        starts.append(1)
        lose_connection()

    result = run_task(covered(crashes=CRASHES_MAX - 1), start_and_lose_connection)

    assert (type(result), starts) == (OperationalError, [1])


def test_stale_connection_postpones_nothing(run_task, monkeypatch):
    monkeypatch.setattr(running, "STALE_CONNECTION_S", 60)
    connection.ensure_connection()
    pid = connection.connection.info.backend_pid
    execute("bank_a", "SELECT pg_terminate_backend(%s, 30000)", pid)

    assert (run_task(covered()), effects()) == ("done", ["credit"])


def test_database_that_stays_read_only_fails_the_task(run_task, monkeypatch):
    monkeypatch.setattr(running, "READ_ONLY_TIMEOUT_S", 0.1)

    result = run_task(MessageRun(), during=database_outage("read-only"))

    assert classify(result) is ErrorKind.READ_ONLY


def test_commit_has_a_deadline(run_task, monkeypatch):
    def slow_down_commit():
        execute("default", SLOW_COMMIT)
        monkeypatch.setattr(deadlines, "STATEMENT_MS", 100)

    result = run_task(covered(), slow_down_commit)

    assert isinstance(result, RunPostponed)


def test_commit_hooks_have_no_deadline(run_task, monkeypatch):
    ends = []

    def slow_hook():
        with monkeypatch.context() as patch:
            patch.setattr(deadlines, "STATEMENT_MS", 1)
            try:
                execute("default", "SELECT pg_sleep(0.3)")
            except DatabaseError as error:
                ends.append(error)
            else:
                ends.append("finished")

    run_task(covered(), lambda: transaction.on_commit(slow_hook))

    assert ends == ["finished"]


@pytest.mark.parametrize("throws", [True, False])
def test_outage_during_the_rollback_of_a_retry_does_not_also_fail_the_task(shop, throws):
    failures = []
    with ExitStack() as outage:

        @shop.task(name="shop.retrying", bind=True, on_failure=lambda *_: failures.append(1))
        @once
        def retrying(self):
            try:
                return self.retry(countdown=0, throw=throws)
            finally:
                execute("bank_a", "SELECT pg_terminate_backend(%s, 30000)", backend_pid())
                outage.enter_context(pytest.MonkeyPatch.context()).setitem(
                    connection.settings_dict, "NAME", "missing"
                )

        retrying.apply_async(ignore_result=True)
        message = shop.take()
        del message.headers[HEADER]  # so that only the task's own connection is needed
        result = shop.run(message)

    assert (type(result), failures) == (Retry, [])


def backend_pid():
    return connection.connection.info.backend_pid

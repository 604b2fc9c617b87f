"""Transactions with HTTP branches, including crashes on either side."""

import signal
from contextlib import suppress

import pytest
from django.conf import settings as django_settings
from django.test import Client, override_settings
from django.urls import reverse

from coordination import distributed_transaction
from coordination.base.observer.tables import Event
from coordination.connections import http
from coordination.connections.django_db.database import StatementError
from coordination.exceptions import (
    CoordinationError,
    OutcomeUnknown,
    TransactionAborted,
    UnknownParticipant,
)
from coordination.transactions.branches.http import finish, prepare
from coordination.transactions.core.types import ActualOutcome, Outcome, Vote
from coordination.transactions.execution import action_runner
from coordination.transactions.observe.auditor import AtomicityAuditor
from coordination.transactions.observe.records import TransactionRecord
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.connections.losing_proxy import LosingProxy
from tests.support.dashboard.transactions import observe
from tests.support.dashboard.users import viewer
from tests.support.databases import WITH_LEDGERS
from tests.support.http.example_service import (
    ExampleServiceProcess,
    called,
    expire,
    move,
    routed_service,
    started_service,
    state,
    sweep,
    total,
    work,
)
from tests.support.transactions import ledger

__all__ = ["routed_service", "started_service"]

pytestmark = WITH_LEDGERS


GID = "bank-00000001-0000000000000001"


@pytest.mark.cases(quick=1)
def test_service_and_local_database_commit_together(service: ExampleServiceProcess) -> None:
    gid = move()

    assert (state(gid), service.cents(), ledger.amount("bank_a")) == (
        ("committed", True),
        (90, 0),
        110,
    )
    branch = Branch.objects.get(transaction=gid, seq=1)
    assert (branch.mode, branch.using, branch.vote, branch.actual) == (
        "http",
        "",
        "yes",
        "committed",
    )


def test_single_http_branch_commits(service: ExampleServiceProcess) -> None:
    with distributed_transaction("alone") as tx:
        tx.enlist("far.add", account="a", cents=5)

    assert (state(tx.gid), service.cents()) == (("committed", True), (105, 0))


def test_no_from_the_service_aborts_with_its_reason(
    service: ExampleServiceProcess,
) -> None:
    with pytest.raises(TransactionAborted, match="account a has insufficient funds"):
        with distributed_transaction("move") as tx:
            tx.enlist("test.a.add", cents=500)
            tx.enlist("far.add", account="a", cents=-500)

    assert (state(tx.gid), total(service)) == (("aborted", True), 200)
    assert service.states() == ["cancelled"]


def test_local_no_cancels_the_services_branch(service: ExampleServiceProcess) -> None:
    gid = move(10, local=-500)

    assert (state(gid), service.cents(), ledger.amount("bank_a")) == (
        ("aborted", True),
        (100, 0),
        100,
    )


def test_service_routed_to_a_node_is_called_by_a_worker(service: ExampleServiceProcess) -> None:
    node = django_settings.COORDINATION["NODE"]
    routed = django_settings.COORDINATION | {"PARTICIPANTS": [("far.*", node)]}
    with override_settings(COORDINATION=routed):
        gid = move()
        assert service.states() == []
        sweep()

    assert (state(gid), total(service), service.cents()) == (("committed", True), 200, (90, 0))


def test_service_is_not_called_before_the_transaction_is_stored(
    service: ExampleServiceProcess,
) -> None:
    ledger.execute("default", "ALTER TABLE concord_branch RENAME TO concord_branch_away")
    try:
        with pytest.raises((CoordinationError, StatementError)):
            move()
    finally:
        ledger.execute("default", "ALTER TABLE concord_branch_away RENAME TO concord_branch")

    assert service.states() == []


def test_auditor_reports_no_violation_for_http_branches(service: ExampleServiceProcess) -> None:
    gid, refused = move(), move(500)
    node = django_settings.COORDINATION["NODE"]
    AtomicityAuditor("default", node=node).step()

    rows = Transaction.objects.filter(gid__in=[gid, refused], audited_at__isnull=False)
    assert rows.count() == 2
    assert ledger.execute("default", "SELECT count(*) FROM concord_violation") == [(0,)]


def test_dashboard_shows_an_http_branch_and_its_last_error(
    service: ExampleServiceProcess,
) -> None:
    gid = move()
    service.kill()
    waiting = move()
    observe()
    client = Client()
    client.force_login(viewer())
    pages = [client.get(reverse("dashboard:transaction", args=[each])) for each in (gid, waiting)]
    service.start()

    assert all("a service" in page.content.decode() for page in pages)
    row = TransactionRecord.objects.get(gid=waiting)
    assert "Connection refused" in row.branches[0]["error"]


# Crashes, freezes and lost responses


def test_down_service_causes_an_abort_and_is_cancelled_on_return(
    service: ExampleServiceProcess,
) -> None:
    service.kill()
    gid = move(deadline=5)
    assert state(gid) == (None, False)
    expire(gid)
    sweep()
    assert state(gid) == ("aborted", False)
    recorded = Branch.objects.get(transaction=gid, seq=1)
    assert "Connection refused" in recorded.last_error

    service.start()
    sweep()
    assert (state(gid), service.states(), total(service)) == (
        ("aborted", True),
        ["cancelled"],
        200,
    )


def test_a_service_killed_before_its_commit_commits_when_it_is_back(
    service: ExampleServiceProcess,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    kill_after_prepare(service, monkeypatch)
    gid = move()
    assert state(gid) == ("committed", False)
    sweep()
    assert state(gid) == ("committed", False)

    service.start()
    sweep()
    assert (state(gid), service.cents(), total(service)) == (("committed", True), (90, 0), 200)


def kill_after_prepare(service: ExampleServiceProcess, monkeypatch: pytest.MonkeyPatch) -> None:
    cast = action_runner.start_votes

    def kill_and_cast(*args: object, **kwargs: object) -> object:
        monkeypatch.undo()
        service.kill()
        return cast(*args, **kwargs)  # type: ignore[arg-type]

    monkeypatch.setattr(action_runner, "start_votes", kill_and_cast)


def test_frozen_service_blocks_only_until_the_timeout(
    service: ExampleServiceProcess,
) -> None:
    service.signal(signal.SIGSTOP)
    with called(service.url, timeout=0.3):
        gid = move()
        assert state(gid) == (None, False)
        expire(gid)
        sweep()
    assert state(gid)[0] == "aborted"

    service.signal(signal.SIGCONT)  # it now reads the queued prepare and cancels
    sweep()
    assert (state(gid), service.cents(), total(service)) == (("aborted", True), (100, 0), 200)


def test_request_is_retried_after_a_lost_response_and_applied_once(
    service: ExampleServiceProcess,
) -> None:
    with LosingProxy(service.port) as proxy:
        url = service.url.replace(str(service.port), str(proxy.port))
        with called(url):
            proxy.lose(1)
            gid = move()
            assert (state(gid), service.states()) == ((None, False), ["prepared"])
            proxy.lose(0)
            sweep()
            assert state(gid) == ("committed", True)
            proxy.lose(1)
            http.close_idle()
            with suppress(OutcomeUnknown):
                move(1)
            sweep()
        http.close_idle()

    assert (service.cents(), total(service)) == ((89, 0), 200)


def test_commit_is_retried_after_a_lost_response(
    service: ExampleServiceProcess,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with LosingProxy(service.port) as proxy:
        cast = action_runner.start_votes

        def lose_and_cast(*args: object, **kwargs: object) -> object:
            # Lose the response on the open connection and on the retry's new connection.
            proxy.lose(2)
            return cast(*args, **kwargs)  # type: ignore[arg-type]

        with called(service.url.replace(str(service.port), str(proxy.port))):
            with monkeypatch.context() as patch:
                patch.setattr(action_runner, "start_votes", lose_and_cast)
                gid = move()
            assert (state(gid), service.states()) == (("committed", False), ["committed"])
            sweep()
        http.close_idle()

    assert (state(gid), service.cents(), total(service)) == (("committed", True), (90, 0), 200)


# The contract


def test_a_prepare_that_comes_after_the_cancel_is_refused(service: ExampleServiceProcess) -> None:
    assert finish(work(GID), Outcome.ABORTED).actual is ActualOutcome.ABORTED
    late = prepare(work(GID))

    assert (late.vote, late.actual, service.cents()) == (Vote.NO, None, (100, 0))


def test_repeated_requests_are_idempotent(service: ExampleServiceProcess) -> None:
    assert {prepare(work(GID)).vote for _ in range(2)} == {Vote.YES}
    assert service.cents() == (90, 10)
    assert {finish(work(GID), Outcome.COMMITTED).actual for _ in range(2)} == {
        ActualOutcome.COMMITTED
    }
    assert service.cents() == (90, 0)


def test_contradicting_result_is_a_heuristic_outcome(service: ExampleServiceProcess) -> None:
    other = GID[:-1] + "2"
    prepare(work(GID))
    finish(work(GID), Outcome.COMMITTED)
    cancelled = finish(work(GID), Outcome.ABORTED)
    committed = finish(work(other), Outcome.COMMITTED)

    assert cancelled.actual is ActualOutcome.HEURISTIC_COMMIT
    assert committed.actual is ActualOutcome.HEURISTIC_ROLLBACK
    assert "409" in committed.reason
    assert "the branch is unknown" in committed.reason


def test_after_the_deadline_the_service_gets_a_cancel_but_no_prepare(
    service: ExampleServiceProcess,
) -> None:
    ballot = prepare(work(GID, remaining_ms=0))

    assert (ballot.vote, ballot.actual, service.states()) == (Vote.NO, None, [])


def test_unknown_participant_error_names_the_setting(service: ExampleServiceProcess) -> None:
    with pytest.raises(UnknownParticipant, match="HTTP_PARTICIPANTS"):
        distributed_transaction("x").enlist("nowhere.add")


def test_worker_without_the_service_url_leaves_the_cancel_to_another_worker(
    service: ExampleServiceProcess,
) -> None:
    service.signal(signal.SIGSTOP)
    with called(service.url, timeout=0.2):
        gid = move()
    with override_settings(COORDINATION=django_settings.COORDINATION | {"HTTP_PARTICIPANTS": {}}):
        sweep()
        assert state(gid) == ("aborted", False)
    service.signal(signal.SIGCONT)
    sweep()
    assert (state(gid), service.cents()) == (("aborted", True), (100, 0))


def test_history_records_why_a_prepare_is_delayed(
    service: ExampleServiceProcess,
) -> None:
    service.kill()
    gid = move()
    recorded = Event.objects.get(name=gid, kind="branch.delayed").data
    service.start()

    assert (recorded["seq"], recorded["phase"]) == (1, "prepare")
    assert "Connection refused" in recorded["error"]
    assert recorded["retry_in_ms"] > 0

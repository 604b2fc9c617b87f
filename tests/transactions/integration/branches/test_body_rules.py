"""The rules for an `xa` participant's function (its body), and what happens when it breaks them.

Every rule is tested in three forms: prepared beside another branch, alone in one phase, and as the
branch that votes last in the coordinator's database (the last agent).
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from django.db import connections

from coordination import TCC, distributed_transaction
from coordination.connections.django_db import patches
from coordination.exceptions import TransactionAborted
from coordination.transactions.participants.context import Context
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.tables import Branch, Transaction, Witness
from tests.support.databases import ALIASES
from tests.support.transactions import bodies, broker, ledger

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

FORMS = {"prepare": "bank_a", "one_phase": "bank_a", "last": "default"}


class Closes(TCC):
    """Closes its connection, as code written for its own thread does."""

    name = "test.rule.closes"
    using = "bank_a"
    external = False

    def reserve(self, ctx: Context) -> None:
        bodies.change(self.using)
        connections[self.using].close()

    confirm = cancel = reserve


@pytest.fixture(autouse=True)
def _all_ended(ledgers: None) -> Iterator[None]:
    yield
    bodies.UNENDED.clear()


@pytest.fixture(params=FORMS)
def form(request: pytest.FixtureRequest) -> str:
    chosen: str = request.param
    return chosen


@dataclass(frozen=True, slots=True, kw_only=True)
class Ran:
    """The result of a transaction that contains the body under test."""

    using: str
    row: Transaction
    branch: Branch

    @property
    def change(self) -> int:
        return 100 - ledger.amount(self.using)


def run(body: str, form: str, *, deadline: float = 10) -> Ran:
    using = FORMS[form]
    transaction = distributed_transaction("rules", deadline=deadline)
    try:
        with transaction as tx:
            tx.enlist(f"test.rule.{body}.{using}")
            if form != "one_phase":
                tx.enlist("test.b.add", cents=7)
    except TransactionAborted:
        pass
    row = Transaction.objects.get(gid=transaction.gid)
    branch = Branch.objects.get(transaction=row, seq=1)
    assert branch.form == form
    return Ran(using=using, row=row, branch=branch)


def assert_nothing_left(ran: Ran) -> None:
    """Assert that nothing is prepared, everything has ended, and the connections are usable."""
    assert [ledger.prepared(using) for using in ALIASES] == [[], [], []]
    assert (ran.row.pending, ran.row.unfinished) == (0, 0)
    assert ran.row.ended_at is not None
    assert_connections_are_free()


def assert_connections_are_free() -> None:
    for using in ALIASES:
        connection = connections[using]
        assert connection.get_autocommit()
        assert not connection.in_atomic_block
        assert connection.run_on_commit == []
        assert not patches.commit_is_intercepted(connection.alias)
        assert ledger.execute(using, "SELECT 1") == [(1,)]


@pytest.mark.parametrize("body", bodies.BROKEN)
def test_broken_rule_votes_no_with_its_reason_and_leaves_nothing(body: str, form: str) -> None:
    ran = run(body, form, deadline=0.4 if body in ("returns_late", "waits_in_a_statement") else 10)

    assert (ran.row.outcome, ran.branch.vote, ran.branch.actual) == ("aborted", "no", "aborted")
    assert re.search(bodies.BROKEN[body], ran.branch.reason), ran.branch.reason
    assert ran.branch.reason in ran.row.reason
    assert (ran.change, ledger.amount("bank_b")) == (0, 100)
    assert ran.row.heuristic == ""
    assert_nothing_left(ran)


@pytest.mark.parametrize("body", bodies.UNPREPARABLE)
def test_unpreparable_work_votes_no_only_when_prepared(body: str, form: str) -> None:
    ran = run(body, form)

    kept = form != "prepare"
    assert (ran.row.outcome, ran.change) == ("committed" if kept else "aborted", kept)
    assert kept or re.search(bodies.UNPREPARABLE[body], ran.branch.reason), ran.branch.reason
    assert_nothing_left(ran)


@pytest.mark.parametrize("body", bodies.ESCAPED)
def test_body_that_commits_by_itself_votes_no_and_is_recorded_as_heuristic(
    body: str, form: str
) -> None:
    ran = run(body, form)

    assert (ran.branch.vote, ran.branch.actual) == ("no", "heuristic_commit")
    assert "committed by itself" in ran.branch.reason
    assert (ran.row.outcome, ran.change, ledger.amount("bank_b")) == ("aborted", 1, 100)
    assert ran.row.heuristic == ("commit" if form == "one_phase" else "mixed")
    assert_nothing_left(ran)


@pytest.mark.parametrize("body", bodies.KEPT)
def test_valid_body_commits(body: str, form: str) -> None:
    ran = run(body, form)

    changed = bodies.KEPT[body] == "yes" and body != "leaves_only_a_message"
    assert (ran.row.outcome, ran.branch.vote) == ("committed", bodies.KEPT[body])
    assert ran.change == changed
    assert ledger.amount("bank_b") == (100 if form == "one_phase" else 107)
    assert Witness.objects.using(ran.using).count() == (ran.branch.vote == "yes")


@pytest.mark.parametrize("body", ["leaves_a_message_for_after_the_commit", "leaves_only_a_message"])
def test_after_commit_task_is_sent_after_the_commit(body: str, form: str) -> None:
    ran = run(body, form)
    bring_to_an_end(ran)

    sent = broker.messages("test.mail")
    assert {(each.task, *each.args) for each in sent} == {("test.mail", "hello")}
    # A duplicate has the same task id, so a consumer can detect it.
    assert {each.id for each in sent} == {f"cc:{ran.row.gid}:1-0"}


def test_after_commit_task_is_not_sent_after_an_abort() -> None:
    with pytest.raises(TransactionAborted):
        with distributed_transaction("rules") as tx:
            tx.enlist("test.rule.leaves_a_message_for_after_the_commit.bank_a")
            tx.enlist("test.b.add", cents=-500)

    assert broker.messages("test.mail") == []
    assert ledger.amount("bank_a") == 100


def bring_to_an_end(ran: Ran) -> None:
    """Run the sweeper and a worker to finish what the caller left."""
    if Transaction.objects.get(gid=ran.row.gid).ended_at is None:
        Transaction.objects.filter(gid=ran.row.gid).update(next_at=ran.row.created_at)
        sweeper.sweep_once()
        for message in broker.messages("bank.finish"):
            from coordination.transactions.execution import worker

            worker.finish(**message.kwargs)
    assert Transaction.objects.get(gid=ran.row.gid).ended_at is not None


def test_reason_contains_only_the_error(form: str) -> None:
    ran = run("raises", form)

    assert ran.branch.reason == "RuntimeError: it broke"
    assert "Traceback" not in ran.row.reason


def test_a_body_that_stops_its_process_leaves_no_connection_in_its_transaction(form: str) -> None:
    """An example is `SystemExit` in a server that abandons one request and serves the next."""
    with pytest.raises(SystemExit):
        run("stops_its_process", form)

    assert_connections_are_free()
    assert ledger.amount(FORMS[form]) == 100


def test_reserve_that_closes_its_connection_votes_no_immediately() -> None:
    with pytest.raises(TransactionAborted, match="closed its connection"):
        with distributed_transaction("rules") as tx:
            tx.enlist("test.rule.closes")

    assert ledger.amount("bank_a") == 100


def test_no_vote_skips_the_later_branches() -> None:
    with pytest.raises(TransactionAborted):
        with distributed_transaction("rules") as tx:
            tx.enlist("test.rule.raises.bank_a")
            tx.enlist("test.b.add", cents=1)

    second = Branch.objects.get(transaction=tx.gid, seq=2)
    assert (second.vote, second.actual) == ("no", "aborted")
    assert ledger.amount("bank_b") == 100

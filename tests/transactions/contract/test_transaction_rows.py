"""The coordinator's SQL functions match the reference model `machine.ModelTransaction`."""

from dataclasses import dataclass
from functools import partial

import pytest
from django.db import IntegrityError, connection, transaction
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from coordination.base.observer.tables import Event
from coordination.connections.django_db import database
from coordination.connections.django_db.database import StatementError
from coordination.transactions.core import state_machines
from coordination.transactions.core.saga_order import SagaOrder, Step
from coordination.transactions.core.state_machines import (
    IllegalTransition,
    ModelBranch,
    ModelTransaction,
)
from coordination.transactions.core.types import (
    ActualOutcome,
    BranchBallot,
    BranchResult,
    Form,
    Heuristic,
    Mode,
    Outcome,
    Protocol,
    TransactionStatus,
    Vote,
)
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import ALIASES
from tests.support.threads import at_once
from tests.support.transactions import rows

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

LAST_AGENT_REFUSED, UNDECIDED = "CC001", "CC002"


@dataclass(frozen=True, slots=True)
class Votes:
    ballots: tuple[BranchBallot, ...]


@dataclass(frozen=True, slots=True)
class Decides:
    outcome: Outcome


@dataclass(frozen=True, slots=True)
class Finishes:
    results: tuple[BranchResult, ...]


Deed = Votes | Decides | Finishes


def ballots(seq: int, form: Form) -> st.SearchStrategy[BranchBallot]:
    """Every ballot a branch of this form may cast."""
    alone = form in (Form.LAST, Form.ONE_PHASE)
    yes = [None, ActualOutcome.COMMITTED] if alone else [None]
    casts = [(Vote.YES, actual) for actual in yes]
    casts += [
        (Vote.NO, None),
        (Vote.NO, ActualOutcome.ABORTED),
        (Vote.READ_ONLY, ActualOutcome.READ_ONLY),
    ]
    cast = [BranchBallot(seq=seq, vote=vote, actual=actual) for vote, actual in casts]
    return st.sampled_from([*cast, BranchBallot(seq=seq, vote=Vote.YES, after_commit=True)])


def steps(forms: tuple[Form, ...]) -> st.SearchStrategy[list[Deed]]:
    seqs = st.lists(st.integers(1, len(forms)), min_size=1, max_size=len(forms), unique=True)
    votes = seqs.flatmap(lambda chosen: st.tuples(*(ballots(n, forms[n - 1]) for n in chosen)))
    results = seqs.flatmap(
        lambda chosen: st.tuples(
            *(
                st.builds(BranchResult, seq=st.just(n), actual=st.sampled_from(ActualOutcome))
                for n in chosen
            )
        )
    )
    step = st.one_of(votes.map(Votes), st.sampled_from(Outcome).map(Decides), results.map(Finishes))
    return st.lists(step, min_size=1, max_size=12)


shapes = st.one_of(
    st.just((Form.ONE_PHASE,)),
    st.lists(st.just(Form.PREPARE), min_size=1, max_size=4).map(tuple),
    st.integers(0, 3).map(lambda others: (*[Form.PREPARE] * others, Form.LAST)),
)


@st.composite
def unordered(draw: st.DrawFn) -> ModelTransaction:
    """Generate the rows of a two-phase commit, in which some branches may be saga steps."""
    forms = draw(shapes)
    modes = {form: st.just(Mode.XA) for form in (Form.LAST, Form.ONE_PHASE)}
    return ModelTransaction(
        branches=tuple(
            ModelBranch(form=form, mode=draw(modes.get(form, st.sampled_from(Mode))))
            for form in forms
        )
    )


@st.composite
def ordered(draw: st.DrawFn) -> ModelTransaction:
    """Generate the rows of a saga, as `SagaOrder` arranges them."""
    order = SagaOrder("g")
    for number in range(draw(st.integers(1, 5))):
        pivot = draw(st.booleans()) and not any(r.form is Form.PIVOT for r in order.ranks(0))
        before = draw(st.lists(st.integers(1, number), unique=True)) if number else []
        steps = [Step("g", each) for each in before]
        chosen = order.check(draw(st.sampled_from([None, steps])), pivot=pivot)
        order.add(chosen, pivot=pivot)
    ranks = order.ranks(draw(st.integers(0, 1)))
    return ModelTransaction(
        branches=tuple(
            ModelBranch(form=rank.form, mode=draw(st.sampled_from(Mode)), after=rank.after)
            for rank in ranks
        )
    )


def histories(
    rows_: st.SearchStrategy[ModelTransaction],
) -> st.SearchStrategy[tuple[ModelTransaction, list[Deed]]]:
    return rows_.flatmap(
        lambda row: st.tuples(st.just(row), steps(tuple(b.form for b in row.branches)))
    )


def in_model(row: ModelTransaction, step: Deed) -> ModelTransaction:
    match step:
        case Votes(ballots=cast):
            return state_machines.record_votes(row, cast)
        case Decides(outcome=outcome):
            return state_machines.decide(row, outcome)
        case Finishes(results=results):
            return state_machines.record_results(row, results)


def in_sql(gid: str, step: Deed) -> TransactionStatus:
    store = rows.store()
    match step:
        case Votes(ballots=cast):
            standing = store.vote(gid, cast, by=rows.BY)
        case Decides(outcome=outcome):
            standing = store.decide(gid, outcome, reason="asked", by=rows.BY)
        case Finishes(results=results):
            standing = store.finish(gid, results, by=rows.BY)
    assert standing is not None
    return standing


def assert_same_step(gid: str, before: ModelTransaction, step: Deed) -> ModelTransaction:
    """Apply one step to the model and to the database, and return the model's row (unchanged if
    both rejected the step).
    """
    try:
        after = in_model(before, step)
    except IllegalTransition:
        with pytest.raises(StatementError) as refused:
            in_sql(gid, step)
        assert refused.value.sqlstate == (
            UNDECIDED if isinstance(step, Finishes) else LAST_AGENT_REFUSED
        )
        return before
    told = in_sql(gid, step)
    assert (told.outcome, told.pending, told.unfinished, told.ended) == (
        after.outcome,
        after.pending,
        after.unfinished,
        after.ended,
    )
    assert told.decided_now == (before.outcome is None and after.outcome is not None)
    return after


def heuristic_of(row: ModelTransaction) -> Heuristic:
    """Return the expected heuristic value of an ended row."""
    actuals = [branch.actual for branch in row.branches]
    if ActualOutcome.HEURISTIC_HAZARD in actuals:
        return Heuristic.HAZARD
    if not any(actual is not None and actual.heuristic for actual in actuals):
        return Heuristic.NONE
    against = {actual for actual in actuals if actual is not ActualOutcome.READ_ONLY}
    if against == {ActualOutcome.HEURISTIC_COMMIT}:
        return Heuristic.COMMIT
    return Heuristic.ROLLBACK if against == {ActualOutcome.HEURISTIC_ROLLBACK} else Heuristic.MIXED


def assert_told_in_order(gid: str) -> None:
    """Assert gapless versions, at most one decision and end, and the row at the last version."""
    told = list(Event.objects.filter(name=gid).order_by("version").values_list("version", "kind"))
    kinds = [kind for _, kind in told]
    stored = rows.row(gid)
    assert [version for version, _ in told] == list(range(1, stored.version + 1))
    assert kinds.count("transaction.decided") == (stored.outcome is not None)
    assert kinds.count("transaction.ended") == (stored.ended_at is not None)


many = settings(
    max_examples=150,
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)


@many
@given(history=histories(unordered()))
def test_any_history_ends_as_in_the_reference_model(
    history: tuple[ModelTransaction, list[Deed]],
) -> None:
    assert_same_history(*history, protocol=Protocol.TWO_PHASE)


@many
@given(history=histories(ordered()))
def test_any_history_of_a_saga_ends_as_in_the_reference_model(
    history: tuple[ModelTransaction, list[Deed]],
) -> None:
    assert_same_history(*history, protocol=Protocol.SAGA)


def assert_same_history(model: ModelTransaction, taken: list[Deed], *, protocol: Protocol) -> None:
    gid = rows.begun_as(model.branches, protocol=protocol)

    for step in taken:
        model = assert_same_step(gid, model, step)

    stored = rows.row(gid)
    votes = stored.branches.order_by("seq").values_list("vote", "actual")
    assert list(votes) == [(branch.vote, branch.actual) for branch in model.branches]
    assert stored.heuristic == (heuristic_of(model) if model.ended else Heuristic.NONE)
    assert_told_in_order(gid)


@st.composite
def growing(draw: st.DrawFn) -> tuple[ModelTransaction, list[Deed], int, int, list[Deed]]:
    """Generate a history in which a branch's body enlists more branches partway through."""
    row, before = draw(histories(unordered()))
    parent, number = draw(st.integers(1, len(row.branches))), draw(st.integers(1, 2))
    grown = state_machines.enlist(row, parent, number)
    return row, before[:2], parent, number, draw(steps(tuple(b.form for b in grown.branches)))


@many
@given(history=growing())
def test_nested_branches_vote_as_in_the_reference_model(
    history: tuple[ModelTransaction, list[Deed], int, int, list[Deed]],
) -> None:
    model, before, parent, number, after = history
    gid = rows.begun_as(model.branches, protocol=Protocol.TWO_PHASE)
    for step in before:
        model = assert_same_step(gid, model, step)
    part = {"participant": "p", "node": "rows", "using": "bank_a", "mode": "xa", "args": {}}

    grown = state_machines.enlist(model, parent, number)
    answers = [
        rows.store().enlist(gid, parent, [part] * number, max_branches=64, by=rows.BY)
        for _ in range(2)
    ]

    assert answers[0] == answers[1]  # a retry after a lost reply gets the same result
    assert answers[0] is not None
    assert answers[0][0] == ("late" if grown is model else "enlisted")
    for step in after:
        if max(_seqs(step), default=0) <= len(grown.branches):
            grown = assert_same_step(gid, grown, step)
    assert_told_in_order(gid)


def _seqs(step: Deed) -> list[int]:
    match step:
        case Votes(ballots=told) | Finishes(results=told):
            return [each.seq for each in told]
        case _:
            return []


def test_forced_abort_of_a_committed_one_phase_branch_is_heuristic() -> None:
    gid, store = rows.begun(Form.ONE_PHASE), rows.store()

    unforced = store.decide(gid, Outcome.ABORTED, reason="asked", by=rows.BY)
    forced = store.decide(gid, Outcome.ABORTED, reason="forced", by=rows.BY, force=True)
    voted = store.vote(
        gid, [BranchBallot(seq=1, vote=Vote.YES, actual=ActualOutcome.COMMITTED)], by=rows.BY
    )

    assert unforced is not None
    assert forced is not None
    assert voted is not None
    assert (unforced.outcome, forced.outcome, voted.ended) == (None, Outcome.ABORTED, True)
    assert rows.row(gid).heuristic == Heuristic.COMMIT


@pytest.mark.parametrize("other", ["aborted", None])
def test_no_statement_can_change_an_outcome(other: str | None) -> None:
    gid = rows.begun()
    in_sql(gid, Votes((BranchBallot(seq=1, vote=Vote.YES),)))

    with pytest.raises(IntegrityError, match="cannot become"), transaction.atomic():
        Transaction.objects.filter(gid=gid).update(outcome=other)

    assert rows.row(gid).outcome == "committed"


def test_unknown_gid_returns_none_and_writes_nothing() -> None:
    gid, store = rows.new_gid(), rows.store()

    assert store.vote(gid, [BranchBallot(seq=1, vote=Vote.YES)], by=rows.BY) is None
    assert store.decide(gid, Outcome.ABORTED, reason="asked", by=rows.BY) is None
    assert (
        store.finish(gid, [BranchResult(seq=1, actual=ActualOutcome.COMMITTED)], by=rows.BY) is None
    )
    assert store.append_event(gid, "branch.sent", data={}, by=rows.BY) is False
    assert store.claim(gid, [1]) == []
    assert store.status(gid) is None
    assert not Event.objects.filter(name=gid).exists()


def test_vote_of_an_unknown_branch_is_ignored() -> None:
    gid = rows.begun(Form.PREPARE)

    told = in_sql(gid, Votes((BranchBallot(seq=9, vote=Vote.NO),)))

    assert (told.outcome, told.pending) == (None, 1)


def test_votes_cast_together_are_flushed_if_one_of_them_decides() -> None:
    decided, open_, unknown = rows.begun(Form.PREPARE), rows.begun(*[Form.PREPARE] * 2), "rows-0-0"
    yes = [BranchBallot(seq=1, vote=Vote.YES)]
    ballots = {decided: yes, open_: yes, unknown: yes}
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SET LOCAL synchronous_commit = 'remote_write'")
        told = rows.store().vote_many(ballots, by=rows.BY)
        cursor.execute("SHOW synchronous_commit")
        flush = cursor.fetchone()[0]

    assert {gid: standing.outcome for gid, standing in told.items()} == {
        decided: Outcome.COMMITTED,
        open_: None,
    }
    assert flush == "remote_write"


def test_abort_reason_comes_from_the_first_no_vote() -> None:
    gid, store = rows.begun(Form.PREPARE, Form.PREPARE), rows.store()
    store.vote(gid, [BranchBallot(seq=1, vote=Vote.NO, reason="first")], by=rows.BY)
    store.vote(gid, [BranchBallot(seq=2, vote=Vote.NO, reason="second")], by=rows.BY)

    assert rows.row(gid).reason == "test.rows.1 voted no: first"


@pytest.mark.parametrize("text", ["a\x00b", "a\ud800b", "x" * 100_000])
def test_any_reason_can_be_stored(text: str) -> None:
    gid, store = rows.begun(Form.PREPARE), rows.store()

    told = store.vote(gid, [BranchBallot(seq=1, vote=Vote.NO, reason=text)], by=rows.BY)

    assert told is not None
    assert told.outcome is Outcome.ABORTED
    assert len(rows.row(gid).reason) < 2_100


def test_begin_is_idempotent_and_returns_the_existing_state() -> None:
    gid, store = rows.new_gid(), rows.store()
    first = store.begin(rows.new(gid, digest="one"))
    store.decide(gid, Outcome.ABORTED, reason="enough", by=rows.BY)
    second = store.begin(rows.new(gid, [Form.PREPARE] * 3, digest="two"))

    assert (first.created, second.created) == (True, False)
    assert (second.digest, second.outcome, second.reason) == ("one", Outcome.ABORTED, "enough")
    assert rows.row(gid).branches.count() == 1
    assert Event.objects.filter(name=gid, kind="transaction.begun").count() == 1


def test_only_one_of_many_concurrent_begins_creates_the_transaction() -> None:
    for _ in range(20):
        gid = rows.new_gid()
        answers = at_once(*[partial(rows.store().begin, rows.new(gid))] * 6)

        assert sorted(answer.created for answer in answers) == [False] * 5 + [True]
        assert {answer.digest for answer in answers} == {"d"}
        assert rows.row(gid).branches.count() == 1


def test_a_last_agent_of_a_transaction_without_a_row_may_not_commit() -> None:
    store = rows.store()
    ballot = BranchBallot(seq=1, vote=Vote.YES)
    statement = store.vote_statement(rows.new_gid(), [ballot], must_decide=True, by=rows.BY)
    with pytest.raises(StatementError) as refused:
        database.run(store.using, statement)
    assert refused.value.sqlstate == LAST_AGENT_REFUSED

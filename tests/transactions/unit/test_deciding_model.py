"""The rules of `core.deciding` keep a commit whole in every state, and each of them is needed."""

from dataclasses import replace

import pytest

from coordination.transactions.core import deciding
from coordination.transactions.core.deciding import RecoveryStep
from coordination.transactions.core.types import Outcome
from tests.support.transactions import deciding_model as model
from tests.support.transactions.deciding_model import Model, Server, Violation


@pytest.mark.guarantee(name="commit-order")
def test_no_state_breaks_a_guarantee():
    states = Model(unable=("jobs",)).check()

    unreplicated = (Server(model.COMMITTED, Outcome.COMMITTED), Server())
    assert unreplicated in {(state.primaries[0], state.standbys[0]) for state in states}
    assert any(model.IDLE not in (*state.recoverers, state.pruner) for state in states)


@pytest.mark.parametrize(
    ("function", "argument", "constant", "problem"),
    [
        ("in_commit_order", "unable", (), model.NEVER_COMMITS),
        ("may_decide_commit", "unprepared", 0, model.TORN),
        ("may_decide_commit", "is_late", False, model.LATE_COMMIT),
        ("outcome_after_failure", "may_have_sent_commit", False, model.WRONG_OUTCOME),
        ("next_recovery_step", "is_durable", True, model.WRONG_OUTCOME),
        ("next_recovery_step", "is_named_database", True, model.WRONG_OUTCOME),
        ("next_recovery_step", "is_named_database", False, model.STUCK),
        ("branch_state", "is_prepared", False, model.EARLY_MESSAGE),
        ("branch_state", "is_named_database", True, model.EARLY_MESSAGE),
        ("may_finish", "branches", (), model.EARLY_MESSAGE),
    ],
)
def test_check_fails_if_a_rule_ignores_a_fact(monkeypatch, function, argument, constant, problem):
    rule = getattr(deciding, function)

    def weakened(*arguments, **facts):
        return rule(*arguments, **facts | {argument: constant})

    monkeypatch.setattr(deciding, function, weakened)

    with pytest.raises(Violation, match=problem):
        Model(unable=("jobs",)).check()


def ignoring(**constants):
    def weaken(rule):
        def order(members, **facts):
            by_plain = {replace(member, **constants): member for member in members}
            return [by_plain[member] for member in rule(list(by_plain), **facts)]

        return order

    return weaken


@pytest.mark.cases(quick=1, ci=1)
@pytest.mark.parametrize(
    "facts",
    [
        {"messages_in": None},
        {"messages_in": "ledger"},
        {"messages_in": None, "outages": True},
        {"messages_in": "ledger", "outages": True},
    ],
)
def test_guarantees_hold_wherever_the_messages_are(facts):
    states = Model(**facts).check()

    assert any({server.work for server in s.standbys[:3]} == {model.COMMITTED} for s in states)


def test_check_fails_if_the_named_database_decides(monkeypatch):
    monkeypatch.setattr(deciding, "in_commit_order", ignoring(stage=0)(deciding.in_commit_order))

    with pytest.raises(Violation, match=model.EARLY_UNLOCK):
        Model(messages_in=None).check()


def test_check_fails_if_the_named_database_commits_beside_another(monkeypatch):
    monkeypatch.setattr(deciding.CommitMember, "turn", property(lambda each: each.has_messages))

    with pytest.raises(Violation, match=model.EARLY_UNLOCK):
        Model(messages_in=None).check()


def presume_abort(rule):
    def next_step(stored, **facts):
        step = rule(stored, **facts)
        return RecoveryStep.OBEY if step is RecoveryStep.WRITE_ABORT else step

    return next_step


def prune_by_age_alone(rule):
    return lambda outcome, _: rule(outcome, [])


def prune_despite_unread_databases(rule):
    return lambda _, branches: rule(Outcome.ABORTED, branches)


@pytest.mark.parametrize(
    ("function", "weaken", "problem"),
    [
        ("in_commit_order", ignoring(has_messages=False, stage=0), model.EARLY_MESSAGE),
        ("next_recovery_step", presume_abort, model.WRONG_OUTCOME),
        ("may_prune", prune_by_age_alone, model.LOST_DECISION),
        ("may_prune", prune_despite_unread_databases, model.LOST_DECISION),
    ],
)
def test_check_fails_with_a_weaker_rule(monkeypatch, function, weaken, problem):
    monkeypatch.setattr(deciding, function, weaken(getattr(deciding, function)))

    with pytest.raises(Violation, match=problem):
        Model().check()


@pytest.mark.parametrize(
    ("rule", "problem"),
    [
        ("abort_waits_for_caller", model.WRONG_OUTCOME),
        ("decision_is_write_once", model.WRONG_OUTCOME),
        ("recovery_flushes_branches", model.EARLY_MESSAGE),
        ("pruner_flushes_branches", model.LOST_DECISION),
    ],
)
def test_check_fails_without_a_rule_of_the_sql(rule, problem):
    with pytest.raises(Violation, match=problem):
        Model(**{rule: False}).check()

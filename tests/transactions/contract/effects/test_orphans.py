"""Holds are listed for operators, who can release those that have no transaction row."""

import json

import pytest
from django.core.management import call_command

from coordination.exceptions import InvalidArgument
from coordination.transactions import operations
from coordination.transactions.core.types import BranchWork, Outcome
from coordination.transactions.recovery import open_holds, sweeper
from tests.support.databases import ALIASES
from tests.support.transactions.effects import (
    COUNTERS_HELD,
    QUEUES_HELD,
    Effect,
    effect_of,
    finish,
    prepared,
)

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)
WHO = {"actor": "ann", "reason": "its rows were lost with the disk"}


@pytest.fixture(params=[*COUNTERS_HELD, *QUEUES_HELD])
def far(request: pytest.FixtureRequest, transactional_db: None) -> Effect:
    made = effect_of(request)
    made.room = None if made.using == "rabbitmq" else 2
    return made


def held_by(work: BranchWork) -> list[open_holds.OpenHold]:
    found, unseen = open_holds.list_holds()
    assert unseen == []
    return [each for each in found if each.gid == work.gid]


def ours(effect: Effect) -> BranchWork:
    """Return a branch of this node whose transaction has no row."""
    return effect.work(units=2, node="bank")


def test_hold_is_listed_until_its_branch_finishes(far: Effect) -> None:
    work = prepared(ours(far))
    (held,) = held_by(work)

    finish(work, Outcome.COMMITTED)

    assert (held.name, held.store, held.amount) == (far.name, far.using, 2)
    assert held_by(work) == []


@pytest.mark.cases(ci=1)
def test_hold_without_a_row_stays_until_an_operator_releases_it(
    far: Effect, capsys: pytest.CaptureFixture[str]
) -> None:
    work = prepared(ours(far))
    sweeper.sweep_once()
    call_command("concord", "resolve", "--json")
    told = json.loads(capsys.readouterr().out)["held"]

    assert [(each["row"], each["name"]) for each in told if each["gid"] == work.gid] == [
        (False, far.name)
    ]
    with pytest.raises(InvalidArgument, match="Abort"):
        operations.resolve_orphan(work.gid, outcome="committed", **WHO)
    assert operations.resolve_orphan(work.gid, outcome="aborted", **WHO) == 1
    assert held_by(work) == []
    far.do()
    far.do()
    assert far.seen() == 2

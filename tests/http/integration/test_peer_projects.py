"""Branches in another project, whose workers cannot read the coordinator's database."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

import pytest
from django.conf import settings as django_settings
from django.test import override_settings

from coordination import distributed_transaction
from coordination.exceptions import InvalidArgument
from coordination.transactions import tasks
from coordination.transactions.core.types import Mode, Phase
from coordination.transactions.messaging import dispatch, peer_signatures
from coordination.transactions.participants import branch_plan, registry
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.http.peer_projects import (
    KEYS,
    amounts,
    begin,
    far_tables,
    taken,
    their_project,
    work_off,
)
from tests.support.transactions import broker, ledger

__all__ = ["far_tables"]

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)


def sweep() -> None:
    ledger.execute("default", "UPDATE concord_transaction SET next_at = '2000-01-01'")
    ledger.execute("default", "UPDATE concord_branch SET next_at = NULL")
    sweeper.sweep_once()


def work_off_everywhere() -> None:
    """Drain the queues like `work_off`, including this node's own, which sagas use."""
    while (
        messages := [("prepare", kw) for kw in taken("bank.prepare")]
        + [("finish", kw) for kw in taken("bank.finish")]
        + [("far", {}) for word in work_off()]
    ):
        for phase, kwargs in messages:
            if phase == "prepare":
                tasks.prepare_branches(**kwargs)
            elif phase == "finish":
                tasks.finish_branches(**kwargs)


def state(gid: str) -> tuple[str | None, bool]:
    row = Transaction.objects.get(gid=gid)
    return row.outcome, row.ended_at is not None


def test_peer_branch_and_local_branch_commit_together(ours: None) -> None:
    gid = begin()

    assert work_off() == ["reported", "reported"]
    assert (state(gid), amounts()) == (("committed", True), (90, 110))
    assert ledger.prepared("bank_b") == []


def test_peer_sends_its_own_after_commit_task(ours: None) -> None:
    begin()
    assert broker.messages("test.far") == []
    work_off()

    assert [message.task for message in broker.messages("test.far")] == ["test.far.told"]


def test_no_from_the_peer_aborts_the_local_branch(ours: None) -> None:
    gid = begin(far_cents=-500)
    work_off()

    assert (state(gid), amounts()) == (("aborted", True), (100, 100))


def test_peer_worker_on_an_unsuitable_database_leaves_the_branch_to_another(ours, monkeypatch):
    gid = begin()
    (request,) = taken("far.prepare")
    with their_project(), monkeypatch.context() as patch:
        patch.setitem(branch_plan.VENDORS, Mode.XA, ())
        with pytest.raises(InvalidArgument, match="does not support that mode"):
            tasks.prepare_branches(**request)
    assert ledger.prepared("bank_b") == []

    sweep()
    work_off()
    assert (state(gid), amounts()) == (("committed", True), (90, 110))


def test_local_no_aborts_the_peers_branch(ours: None) -> None:
    gid = begin(near_cents=-500)
    work_off()

    assert (state(gid), amounts()) == (("aborted", True), (100, 100))
    assert ledger.prepared("bank_b") == []


@pytest.mark.parametrize("lost", ["far.prepare", "far.finish", "bank.decide"])
def test_lost_message_is_resent_with_its_full_payload(ours: None, lost: str) -> None:
    gid = begin()
    if lost != "far.prepare":
        with their_project():
            (message,) = taken("far.prepare")
            assert tasks.prepare_branches(**message) == "reported"
    if lost == "far.finish":
        for kwargs in taken("bank.decide"):
            tasks.vote(**kwargs)
    assert taken(lost)
    sweep()
    work_off()

    assert (state(gid), amounts()) == (("committed", True), (90, 110))
    assert ledger.prepared("bank_b") == []


def test_duplicate_messages_have_no_effect(ours: None) -> None:
    gid = begin()
    prepare, finish = taken("far.prepare"), []
    with their_project():
        for kwargs in [*prepare, *prepare]:
            assert tasks.prepare_branches(**kwargs) == "reported"
    votes = taken("bank.decide")
    assert [tasks.vote(**kwargs)["ok"] for kwargs in [*votes, *votes]] == [True] * 4
    finish = taken("far.finish")
    with their_project():
        for kwargs in [*finish, *finish, *prepare]:
            tasks.finish_branches(**kwargs) if kwargs in finish else tasks.prepare_branches(
                **kwargs
            )
    work_off()

    assert (state(gid), amounts()) == (("committed", True), (90, 110))
    assert ledger.prepared("bank_b") == []


def test_a_message_for_one_task_is_refused_by_another(ours: None) -> None:
    begin()
    (message,) = taken("far.prepare")
    with their_project():
        assert tasks.finish_branches(**message) == "refused"

    refused(tasks.vote(**message), "'bank' is not listed in")
    assert (amounts(), ledger.prepared("bank_b")) == ((100, 100), [])


def test_unsigned_message_is_rejected(ours: None) -> None:
    gid = begin()
    (message,) = taken("far.prepare")
    with their_project():
        assert tasks.prepare_branches(gid=gid, seqs=[2]) == "unknown"
        for forged in (
            message["sealed"] | {"mac": "0" * 64},
            message["sealed"] | {"text": message["sealed"]["text"].replace("10", "1000")},
            {**message["sealed"], "more": "x"},
            "text",
            [],
        ):
            assert tasks.prepare_branches(sealed=forged) == "refused"

    assert (amounts(), ledger.prepared("bank_b")) == ((100, 100), [])


def test_peer_cannot_impersonate_another_node(ours: None) -> None:
    gid = begin()
    ours_too = {"third": KEYS, "far": KEYS}
    with override_settings(COORDINATION=django_settings.COORDINATION | {"PEERS": ours_too}):
        settings = django_settings.COORDINATION
        third = {"NODE": "third", "PEERS": {settings["NODE"]: KEYS, "far": KEYS}}
        with override_settings(COORDINATION=settings | third):
            dispatch.report("vote", gid=gid, seq=2, node="bank", facts={"vote": "no"})
            dispatch.send(Phase.PREPARE, {gid: [2]}, node="far", brief={"branches": []})
        (vote,) = taken("bank.decide")
        refused(tasks.vote(**vote), "node 'third'")
    with their_project(bank=KEYS, third=KEYS):
        results = [tasks.prepare_branches(**kwargs) for kwargs in taken("far.prepare")]
    assert results == ["reported", "refused"]
    assert Branch.objects.get(transaction=gid, seq=2).vote is None


def test_node_that_is_not_a_peer_receives_only_ids(ours: None) -> None:
    with override_settings(COORDINATION=django_settings.COORDINATION | {"PEERS": {}}):
        gid = begin()
    (message,) = taken("far.prepare")
    assert message == {"gid": gid, "seqs": [2]}
    with their_project():
        assert tasks.prepare_branches(**message) == "unknown"


def test_keys_can_be_rotated_without_downtime(ours: None) -> None:
    gid = begin()
    with their_project(bank={"new": "n" * 32, **KEYS}):
        (message,) = taken("far.prepare")
        assert tasks.prepare_branches(**message) == "reported"
    changed = django_settings.COORDINATION | {"PEERS": {"far": {**KEYS, "new": "n" * 32}}}
    with override_settings(COORDINATION=changed):
        assert [tasks.vote(**kwargs)["ok"] for kwargs in taken("bank.decide")] == [True]
    assert Branch.objects.get(transaction=gid, seq=2).vote == "yes"


@pytest.mark.cases(ci=4)
@pytest.mark.parametrize(
    "changes",
    [
        {"gid": "no gid"},
        {"gid": "bank-00000000-0000000000000000"},
        {"gid": None},
        {"seq": 0},
        {"seq": 99_999},
        {"seq": "2"},
        {"seq": 1},
        {"kind": "guess"},
        {"kind": "result"},
        {"facts": {}},
        {"facts": {"vote": "maybe"}},
        {"facts": {"vote": "yes", "actual": "gone"}},
        {"facts": []},
        {"facts": None},
        {"kind": "result", "facts": {"actual": "committed"}},
    ],
)
def test_malformed_message_changes_nothing(ours: None, changes: dict[str, Any]) -> None:
    gid = begin()
    payload = {"gid": gid, "seq": 2, "kind": "vote", "facts": {"vote": "yes"}} | changes
    with their_project():
        message = peer_signatures.sign_message(dispatch.VOTE_TASK, "bank", payload)

    response = tasks.vote(message)

    assert (response["ok"], response["applied"]) == (False, False)
    far = Branch.objects.get(transaction=gid, seq=2)
    assert (far.vote, far.actual) == (None, None)


@contextmanager
def without_peer_code() -> Iterator[None]:
    """Unregister the peer's steps, as in a project that does not have their code."""
    with pytest.MonkeyPatch.context() as patch:
        for name in ("test.far.step", "test.far.ship"):
            patch.delitem(registry._registry, name)
        yield


def saga(*steps: tuple[str, int], pivot: int = 0, known: bool = False) -> str:
    """Run a saga until no worker can advance it."""
    with nullcontext() if known else without_peer_code():
        tx = distributed_transaction("export", protocol="saga", wait=False)
        for number, (name, cents) in enumerate(steps, start=1):
            tx.enlist(name, cents=cents, pivot=number == pivot)
        tx.submit()
    work_off_everywhere()
    return tx.gid


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("far_cents", [10, -500])
def test_peer_step_runs_in_order_in_a_saga(ours: None, far_cents: int, known: bool) -> None:
    steps = ("test.near.step", -10), ("test.far.step", far_cents), ("test.near.step", 0)

    gid = saga(*steps, known=known)

    done = far_cents > 0
    assert state(gid) == ("committed" if done else "aborted", True)
    assert amounts() == ((90, 110) if done else (100, 100))


@pytest.mark.parametrize("known", [True, False])
def test_peer_step_is_compensated_by_message(ours: None, known: bool) -> None:
    steps = ("test.near.step", -10), ("test.far.step", 10), ("test.near.step", -500)

    gid = saga(*steps, known=known)

    assert (state(gid), amounts()) == (("aborted", True), (100, 100))


@pytest.mark.parametrize("known", [True, False])
@pytest.mark.parametrize("pivot", [1, 2])
def test_pivot_and_later_steps_can_run_in_the_peer(ours: None, pivot: int, known: bool) -> None:
    steps = ("test.near.step", -10), ("test.far.ship", 10), ("test.far.step", 0)

    gid = saga(*steps, pivot=pivot, known=known)

    assert (state(gid), amounts()) == (("committed", True), (90, 110))


def test_peer_step_without_compensation_votes_no_before_the_pivot(ours: None) -> None:
    gid = saga(("test.near.step", -10), ("test.far.ship", 10))

    assert (state(gid), amounts()) == (("aborted", True), (100, 100))
    assert "no compensate" in Transaction.objects.get(gid=gid).reason


def refused(answer: dict[str, Any], match: str) -> None:
    assert (answer["ok"], answer["code"], answer["applied"]) == (False, "bad_signature", False)
    assert match in answer["message"]

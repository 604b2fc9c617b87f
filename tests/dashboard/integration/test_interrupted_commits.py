"""The pages of a commit across databases show only the times and outcomes that were recorded."""

import pytest
from django.core.management import call_command
from django.db.models import Sum

from coordination.runtime.process_identity import identity
from coordination.transactions import operations
from coordination.transactions.deciding import pruning, recovery
from coordination.transactions.deciding.importing import import_all
from coordination.transactions.deciding.sessions import Obstacle, Sessions
from coordination.transactions.endings import queries
from coordination.transactions.observe.records import RollUp
from coordination.transactions.stores.tables import Branch, CommitRecord, Transaction
from dashboard.format.humanize import span
from tests.support.dashboard.users import signed_in, viewer
from tests.support.transactions.block.abandoned_commits import DECIDED, UNDECIDED, abandon, pay
from tests.support.transactions.block.callers import at_step
from tests.support.transactions.block.writes import (
    assert_audited,
    atomicity_violations,
    elsewhere,
    four_ledgers,
)
from tests.support.transactions.ledger import execute, prepared
from tests.support.waiting import pass_time

__all__ = ["four_ledgers"]
pytestmark = [
    pytest.mark.django_db(transaction=True, databases="__all__"),
    pytest.mark.usefixtures("four_ledgers"),
    pytest.mark.cases(ci=0),
]


def observe():
    call_command("concord", "observe", "--once")


def page(path):
    observe()
    return signed_in(viewer()).get(path)


def row_of(gid):
    return page(f"/transactions/{gid}/").context["row"]


def recover():
    return recovery.recover_database("bank_b", min_age_s=0)


def by_hand(command):
    execute("bank_b", f"{command} PREPARED '{prepared('bank_b')[0]}'")


def timed_windows():
    columns = ("window_10ms", "window_100ms", "window_1s", "window_10s", "window_longer")
    return sum(RollUp.objects.aggregate(*map(Sum, columns)).values())


def test_recovered_commit_shows_how_long_it_was_torn_and_who_finished_it(tmp_path):
    gid = abandon(DECIDED, tmp_path)
    pass_time(0.3)
    recover()

    row = row_of(gid)

    torn = row.branches[1]
    assert torn.finished_ms - torn.voted_ms >= 300
    assert str(row.summary) == (
        "Interrupted. Committed in bank_a and bank_b. "
        f"bank_b stayed uncommitted for {span(torn.finished_ms - torn.voted_ms)}. "
        f"Recovery in process {identity()} finished bank_b."
    )
    (summary,) = queries.summaries(900).rows
    assert summary.longest_ms == summary.mean_ms == pytest.approx(row.age_ms(0), abs=1)
    stored = Transaction.objects.get()
    assert (stored.ended_at - stored.decided_at).total_seconds() >= 0.3
    assert timed_windows() == 1
    assert_audited()


@pytest.mark.parametrize(
    ("step", "act", "ending"),
    [
        (DECIDED, lambda gid, **who: operations.retry_now([gid], **who), "Committed"),
        (
            UNDECIDED,
            lambda gid, **who: operations.resolve(gid, outcome="aborted", **who),
            "Aborted",
        ),
    ],
    ids=["retry", "abort"],
)
def test_operator_who_finishes_a_commit_is_named(tmp_path, step, act, ending):
    gid = abandon(step, tmp_path)

    act(gid, actor="o'hara \N{SNOWMAN} {0}", reason="its caller was killed")

    summary = str(row_of(gid).summary)
    assert summary.startswith(f"Interrupted. {ending}")
    assert summary.endswith("Operator o'hara \N{SNOWMAN} {0} finished bank_b.")
    assert_audited()


def test_recovered_rollback_shows_how_long_its_rows_were_locked(tmp_path):
    gid = abandon(UNDECIDED, tmp_path)
    pass_time(0.3)
    recover()

    row = row_of(gid)

    decider, branch = row.branches
    assert decider.finished_ms is None  # its session ended at an unknown time
    assert branch.finished_ms - branch.voted_ms >= 300
    assert f"Recovery in process {identity()} finished bank_b." in str(row.summary)
    assert_audited()


@pytest.mark.parametrize("is_by_hand", [False, True], ids=["ordinary", "by_hand"])
def test_end_that_nothing_recorded_is_unknown(tmp_path, admin_client, is_by_hand):
    """An earlier release has stored every commit in this way, also a recovered one."""
    gid = abandon(DECIDED, tmp_path) if is_by_hand else pay()
    if is_by_hand:
        by_hand("COMMIT")

    row = row_of(gid)

    assert row.branches[1].finished_ms is None
    assert str(row.summary) == "Committed in bank_a and bank_b."
    assert row.is_end_a_bound
    assert timed_windows() == 0
    for path in (f"transaction/{gid}", f"branch/{Branch.objects.get(seq=2).pk}"):
        assert "not recorded" in admin_client.get(f"/admin/coordination/{path}/change/").text


def test_import_waits_for_a_note_and_outlasts_a_recovery_that_dies(tmp_path, monkeypatch):
    gid = abandon(DECIDED, tmp_path)
    finish = Sessions.finish

    def die_after(*args):
        finish(*args)
        raise SystemExit

    monkeypatch.setattr(Sessions, "finish", die_after)
    with pytest.raises(SystemExit):
        recover()
    move = "UPDATE concord_commit SET at = at + interval '{}' WHERE branch_gid LIKE '{}:%%'"
    execute("bank_b", move.format("1 h", "cr"))  # so that a busy machine does not outlast it
    assert import_all() == 0

    execute("bank_b", move.format("-61 min", "cr"))
    for using in ("bank_a", "bank_b"):
        execute(using, move.format("-2 min", "cc"))
    row = row_of(gid)

    assert "bank_b stayed uncommitted for at least 1 min" in str(row.summary)
    assert "Interrupted" not in str(row.summary)
    assert row.is_end_a_bound
    assert_audited()


def test_failed_recovery_takes_no_credit_and_its_note_is_pruned(tmp_path, monkeypatch):
    abandon(UNDECIDED, tmp_path)

    def refuse(*_):
        raise Obstacle("bank_b", "failed")

    monkeypatch.setattr(Sessions, "finish", refuse)
    assert recover() == 0
    notes = CommitRecord.objects.using("bank_b")
    assert notes.get().outcome == "seen"

    pruning.prune_database("bank_b")
    assert notes.update(at="2000-01-01T00:00Z") == 1
    pruning.prune_database("bank_b")
    assert not notes.exists()
    by_hand("ROLLBACK")


def test_recovery_needs_no_note(tmp_path):
    gid = abandon(DECIDED, tmp_path)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("coordination.transactions.deciding.finish_notes._OPEN", "SELECT 1 / 0")
        assert recover() == 1

    assert row_of(gid).is_end_a_bound


def test_caller_that_is_overtaken_by_recovery_is_named_as_interrupted(monkeypatch):
    at_step(monkeypatch, DECIDED, lambda: elsewhere(recover))

    gid = pay()

    assert str(row_of(gid).summary).startswith("Interrupted. Committed")


@pytest.mark.parametrize("is_found_later", [False, True], ids=["by_hand", "lost_later"])
def test_violation_is_no_plain_commit_even_once_acknowledged(tmp_path, is_found_later):
    pay()
    if is_found_later:
        gid = pay()
        import_all()
        execute("bank_b", "DELETE FROM concord_witness WHERE strpos(branch_gid, %s) > 0", gid)
    else:
        gid = abandon(DECIDED, tmp_path)
        by_hand("ROLLBACK")
    observe()
    assert atomicity_violations().get().gid == gid
    operations.acknowledge(gid, actor="ada", reason="the money was paid back")

    response = page("/commit-summary/")

    (item,) = response.context["rows"]
    assert (item.summary.done, item.summary.failed) == (1, 1)
    assert [error.last_gid for error in item.errors] == [gid]
    assert "violated atomicity" in response.text
    detail = response.client.get(f"/transactions/{gid}/").text
    assert "Committed in bank_a and bank_b" not in detail.partition('id="sentence"')[2][:600]

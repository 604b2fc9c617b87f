"""Each statement, applied to a row in every state, moves exactly the rows that it should.

The expected states are spelt out, so that a wrong entry of the table fails here too.
"""

from types import SimpleNamespace

import pytest

from coordination.celery_outbox import row_changes
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import TRANSITIONS, MessageEvent
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.sending.repository import SavedMessages
from coordination.celery_outbox.sweeper import vanished_messages
from coordination.celery_outbox.sweeper.repository import DueMessages
from coordination.celery_outbox.tables import CeleryMessage
from coordination.celery_outbox.worker import repository
from coordination.celery_outbox.worker.repository import ClaimedMessages, ClaimRequest, Refusal
from coordination.connections.celery.refusals import MessageRefused, PartlyRefused
from tests.support.celery_rows import store_messages
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

OWN = {"owner": "own", "worker": "own", "copy_id": "own"}
OPEN = "saved sent running lost held"
ENDINGS = "succeeded failed retried postponed ignored revoked expired discarded handed_over"


def claimed():
    return ClaimedMessages("default")


def request(row, name="own", **changes):
    values = {"may_rerun": False, "has_once": False, "is_redelivered": False}
    values |= dict.fromkeys(("owner", "worker", "copy_id"), name)
    return ClaimRequest(id=row.id, task_id=row.task_id, task="t", retries=0, **values | changes)


def claim(**changes):
    return lambda row: claimed().claim(request(row, "new", **changes))


def ending(row, event, state=None, owner="own"):
    state = state and CeleryState(state)
    return RunEnding(
        using="default", id=row.id, owner=owner, event=MessageEvent[event], state=state
    )


def end(*args, **kwargs):
    return lambda row: claimed().finish(ending(row, *args, **kwargs))


def publish(queue):
    return lambda row: SavedMessages("default").mark_sent([SimpleNamespace(id=row.id, queue=queue)])


def hold_unconfirmed(row):
    saved = SavedMessages("default")
    saved.take_due([row.id], broker="", extra_s=0, bytes_max=1)
    saved.hold([row.id])


def hold_refused(kind):
    return lambda row: SavedMessages("default").hold_refused(row.id, kind())


def judge(fate):
    event, changes = vanished_messages._CHANGES[vanished_messages.MessageFate[fate]]
    return lambda row: DueMessages("default").change_overdue([row.id], event, changes, now_us=2**62)


def operate(operation):
    return lambda row: operation(row_changes.messages("default").filter(pk=row.id))


def expire_runs(_):
    DueMessages("default").expire_runs(2**62)


def hold_unwatched(_):
    for state in (CeleryState.SAVED, CeleryState.SENT):
        DueMessages("default").hold_unwatched(state, first_us=0, until_us=2**62, watched=[])


def prune(_):
    CeleryMessage.objects.update(due_us=0, ended_us=0)
    DueMessages("default").prune(2**62)


#: The events of a statement, its call, the rows' columns, and the moves that it makes.
STATEMENTS = {
    "publish": ("PUBLISH", publish("mail"), {}, {"saved": "sent"}),
    "publish unfollowed": (
        "PUBLISH_UNFOLLOWED",
        publish(""),
        {},
        {"saved revoked discarded": "handed_over"},
    ),
    "claim": ("CLAIM", claim(), OWN, {"saved sent held expired handed_over": "running"}),
    "claim unstarted": (
        "CLAIM CLAIM_LOST",
        claim(),
        {"starts": 0},
        {"saved sent held expired handed_over lost": "running"},
    ),
    "claim vanished": (
        "CLAIM CLAIM_LOST",
        claim(),
        {"starts": 1, "error": "MessageVanished"},
        {"saved sent held expired handed_over lost": "running"},
    ),
    **{
        f"claim {reason}": (
            "CLAIM CLAIM_DROPPED",
            claim(),
            {"starts": 1, "reason": reason},
            {"saved sent held expired handed_over discarded": "running"},
        )
        for reason in ("purged", "queue_limit")
    },
    "claim repeatable": (
        "CLAIM CLAIM_LOST",
        claim(may_rerun=True),
        OWN,
        {"saved sent held expired handed_over lost": "running"},
    ),
    "claim redelivered": (
        "CLAIM CLAIM_REDELIVERED",
        claim(is_redelivered=True, copy_id="own"),
        OWN,
        {"saved sent held expired handed_over failed": "running"},
    ),
    "claim another redelivered copy": (
        "CLAIM",
        claim(is_redelivered=True),
        OWN,
        {"saved sent held expired handed_over": "running"},
    ),
    "renew own": (
        "RENEW_WAIT RENEW_RUN",
        lambda row: claimed().renew([row.id], worker="own"),
        OWN | {"error": "WorkerLostError"},
        {"held": "sent", "lost": "running"},
    ),
    "renew another's": (
        "RENEW_WAIT",
        lambda row: claimed().renew([row.id], worker="other"),
        OWN | {"error": "WorkerLostError"},
        {"held": "sent"},
    ),
    "requeue own": ("REQUEUE", end("REQUEUE"), OWN, {"running": "sent"}),
    "release own": ("RELEASE", end("RELEASE"), OWN, {"running": "sent"}),
    "rerun own": ("RERUN", end("RERUN"), OWN, {"running": "saved"}),
    "end killed": ("END_KILLED", end("END_KILLED", "lost"), OWN, {"running": "lost"}),
    **{
        f"{event} another's": ("", end(event, state, owner="other"), OWN, {})
        for event, state in (
            ("REQUEUE", None),
            ("RELEASE", None),
            ("RERUN", None),
            ("END_KILLED", "lost"),
        )
    },
    "end own": (
        "END_RUN END_LAST_RUN",
        end("END_RUN", "succeeded"),
        OWN,
        {f"{OPEN} failed retried postponed ignored revoked discarded": "succeeded"},
    ),
    "end own in a batch": (
        "END_RUN END_LAST_RUN",
        lambda row: claimed().end_and_claim([ending(row, "END_RUN", "succeeded")], []),
        OWN,
        {f"{OPEN} failed retried postponed ignored revoked discarded": "succeeded"},
    ),
    "end an earlier run": (
        "END_RUN",
        end("END_RUN", "succeeded", owner="other"),
        OWN,
        {OPEN: "succeeded"},
    ),
    "report an earlier run": (
        "",
        lambda row: claimed().finish(ending(row, "END_RUN", "succeeded", "other"), is_late=True),
        OWN,
        {},
    ),
    "claim in a batch": (
        "CLAIM",
        lambda row: claimed().end_and_claim([], [request(row, "new")]),
        OWN,
        {"saved sent held expired handed_over": "running"},
    ),
    "keep waiting": (
        "RENEW_WAIT",
        lambda row: claimed().hold([row.id], holder="own", hold_us=10**9),
        {},
        {"held": "sent"},
    ),
    "stop waiting": ("END_HOLD", lambda row: claimed().end_holds([row.id], holder="own"), OWN, {}),
    "drop": (
        "DROP",
        lambda row: claimed().end_unstarted(row.id, CeleryState.EXPIRED, ""),
        {},
        {"saved sent lost held": "expired"},
    ),
    "see": ("SEE", lambda row: claimed().see([row.id]), {}, {}),
    "receive ungated": (
        "RECEIVE_UNGATED",
        lambda row: claimed().hand_over([row.id]),
        {},
        {"saved sent lost held": "handed_over"},
    ),
    "revoke": (
        "REVOKE",
        lambda row: claimed().revoke([row.task_id]),
        {},
        {"saved sent held": "revoked"},
    ),
    "suspect a run": ("SUSPECT_RUN", expire_runs, {}, {}),
    "rerun": ("RERUN", expire_runs, {"is_suspect": True, "may_rerun": True}, {"running": "saved"}),
    "lose a run": ("LOSE_RUN", expire_runs, {"is_suspect": True}, {"running": "lost"}),
    "suspect": ("SUSPECT", judge("SUSPECT"), {}, {}),
    "resend": ("RESEND", judge("RESEND"), {}, {"sent": "saved"}),
    "hold": ("HOLD", judge("HOLD"), {}, {"sent": "held"}),
    "hold unconfirmed": ("HOLD_UNCONFIRMED", hold_unconfirmed, {}, {"saved": "held"}),
    "hold refused": ("HOLD_REFUSED", hold_refused(MessageRefused), {}, {"saved": "held"}),
    "hold partly refused": ("HOLD_REFUSED", hold_refused(PartlyRefused), {}, {"saved": "held"}),
    "give up": ("GIVE_UP", judge("GIVE_UP"), {}, {"sent": "lost"}),
    "expire": ("EXPIRE", judge("EXPIRE"), {}, {"sent": "expired"}),
    "hand over": ("HAND_OVER", judge("HAND_OVER"), {}, {"sent": "handed_over"}),
    "confirm a drop": ("CONFIRM_DROP", judge("DISCARD"), {}, {"sent": "discarded"}),
    "hold another broker's": ("HOLD_FOREIGN", hold_unwatched, {}, {"saved sent": "held"}),
    "prune": ("PRUNE", prune, {}, {ENDINGS: None}),
    "send again": (
        "SEND_AGAIN SUPERSEDE",
        operate(row_changes.send_again),
        {},
        {"lost held": "saved", "failed": "retried"},
    ),
    "discard": (
        "DISCARD DISMISS",
        operate(row_changes.discard),
        {},
        {"saved sent lost held failed": "discarded"},
    ),
}


def test_each_statement_makes_the_moves_of_its_events_and_no_other():
    for name in STATEMENTS:  # in one test, which flushes the database once
        check_statement(name)
        CeleryMessage.objects.all().delete()


def check_statement(name):
    events, apply, columns, moves = STATEMENTS[name]
    rows = [row for state in CeleryState for row in store_messages(state.value, **columns)]
    sent = [row.sent_us for row in rows]

    for row in rows[:1] if apply is expire_runs else rows:
        apply(row)

    if name == "publish":  # which does not wait for its statement
        until(lambda: CeleryMessage.objects.filter(sent_us__gt=max(sent)).count() == len(rows))
    after = dict(CeleryMessage.objects.values_list("id", "state"))
    made = {row.state: after.get(row.id) for row in rows if after.get(row.id) != row.state}
    expected = {state: target for states, target in moves.items() for state in states.split()}
    assert made == expected, name
    table = [TRANSITIONS[MessageEvent[event]] for event in events.split()]
    for source, target in made.items():
        assert any(
            source in move.sources and target in (move.targets or [None]) for move in table
        ), name


def test_only_a_saved_row_is_leased_or_postponed():
    rows = {state: store_messages(state.value)[0].id for state in CeleryState}
    saved = SavedMessages("default")

    assert saved.take([*rows.values()]) == {rows["saved"]}
    saved.postpone([*rows.values()], OSError(), delay_s=1)

    assert [*CeleryMessage.objects.filter(error="OSError").values_list("state")] == [("saved",)]


@pytest.mark.parametrize("rows", [2, 3, 4])
def test_worker_renews_and_revokes_each_row_on_both_sides_of_a_batch(rows, monkeypatch):
    monkeypatch.setattr(repository, "BATCH_SIZE", 3)
    held = store_messages("held", rows)

    claimed().renew([row.id for row in held], worker="own")
    assert CeleryMessage.objects.filter(state="sent").count() == rows
    claimed().revoke([row.task_id for row in held])
    assert CeleryMessage.objects.filter(state="revoked").count() == rows


def test_claim_is_granted_again_only_to_its_own_repetition():
    (row,) = store_messages("sent")

    grants = [claimed().claim(request(row, owner=owner)) for owner in ("first", "first", "other")]

    assert [grant is not Refusal.SECOND_COPY for grant in grants] == [True, True, False]
    assert CeleryMessage.objects.get().starts == 1

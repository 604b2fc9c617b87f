"""The ending of a run whose process has sent none, and an ending's way between processes."""

import json
from types import SimpleNamespace
from uuid import uuid4

import pytest

from coordination.celery_outbox.core.row_header import RowHeader
from coordination.celery_outbox.core.states import CeleryState
from coordination.celery_outbox.core.transitions import MessageEvent
from coordination.celery_outbox.message_runs import OnceRecord
from coordination.celery_outbox.run_endings import RunEnding
from coordination.celery_outbox.worker import killed_runs
from coordination.celery_outbox.worker.repository import GrantedClaim
from coordination.connections.celery.requests import PoolOutcome

LOST = (MessageEvent.END_KILLED, CeleryState.LOST, False)
SUCCEEDED = (MessageEvent.END_KILLED, CeleryState.SUCCEEDED, False)
RERUN = (MessageEvent.RERUN, None, True)


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ("payload", LOST),
        ("payload stored", SUCCEEDED),
        ("payload requeued", None),
        ("payload requeued stored", None),
        ("once payload", LOST),
        ("once payload stored", RERUN),
        ("once payload requeued", RERUN),
        ("once stored", SUCCEEDED),
        ("once requeued", None),
    ],
)
def test_ending_of_a_dead_process(facts, expected):
    ending = killed_runs.ending_of(
        SimpleNamespace(_success_was_stored=lambda: "stored" in facts),
        PoolOutcome("WorkerLostError", is_process_lost=True, is_requeued="requeued" in facts),
        RowHeader("node", "default", "row", "copy"),
        SimpleNamespace(owner="owner", has_once="once" in facts),
        GrantedClaim(crashes=0, previous_worker="", has_payload="payload" in facts),
    )

    assert (ending and (ending.event, ending.state, ending.is_crash)) == expected


def test_ending_survives_json():
    ending = RunEnding(
        using="orders",
        id="row",
        owner="owner",
        event=MessageEvent.END_RUN,
        state=CeleryState.FAILED,
        error="KeyError",
        is_flushed=False,
        delay_s=2.5,
        is_crash=True,
        once_record=OnceRecord("billing", uuid4()),
    )

    assert RunEnding.from_json(json.loads(json.dumps(ending.to_json()))) == ending

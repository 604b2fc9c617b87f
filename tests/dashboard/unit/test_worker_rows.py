"""The states and the summary that the workers page derives from heartbeats."""

from coordination.workers.heartbeats.types import (
    SILENT_MS,
    LastHeartbeat,
    ProcessKind,
    ProcessStatus,
    RunningTask,
)
from dashboard.workers.rows import (
    CeleryQueueState,
    WorkerRow,
    WorkerState,
    celery_queue_rows,
    summarize_workers,
)

NOW = 1_000_000_000_000


def row(
    name: str,
    *queues: str,
    kind: ProcessKind = ProcessKind.WORKER,
    ago_ms: int = 900,
    busy: int = 0,
) -> WorkerRow:
    slots = 2 if kind is ProcessKind.WORKER else 0
    report = ProcessStatus(
        kind=kind, host="app-1", pid=7, up_ms=60_000, queues=queues, slots=slots, busy=busy
    )
    return WorkerRow.from_heartbeat(LastHeartbeat(name=name, ago_ms=ago_ms, report=report), NOW)


OTHERS = [row(kind, kind=kind) for kind in (ProcessKind.OBSERVE, ProcessKind.SWEEP)]


def test_a_queue_with_a_live_worker_is_served() -> None:
    workers = [row("a@1", "n.prepare", busy=1), *OTHERS]
    (queue,) = celery_queue_rows(workers, ["n.prepare"], {"n.prepare": 4})
    assert (queue.state, queue.takers, queue.waiting) == (CeleryQueueState.TAKEN, ("a@1",), 4)
    said = summarize_workers(workers, [queue])
    assert (said.hue, said.text) == (
        "ok",
        "3 processes are online, with 1 of 2 task slots in use.",
    )


def test_a_queue_whose_worker_went_silent_is_unserved() -> None:
    workers = [row("a@1", "n.prepare", ago_ms=SILENT_MS + 1), *OTHERS]
    queues = celery_queue_rows(workers, ["n.finish", "n.prepare"], {"n.finish": 0, "n.prepare": 12})
    assert [(each.name, each.state) for each in queues] == [
        ("n.prepare", CeleryQueueState.DESERTED),
        ("n.finish", CeleryQueueState.UNUSED),
    ]
    assert workers[0].state is WorkerState.SILENT
    said = summarize_workers(workers, queues)
    assert (said.hue, said.text) == (
        "bad",
        "No worker is consuming n.prepare; 12 messages are waiting.",
    )


def test_waiting_messages_without_any_worker_are_reported() -> None:
    (queue,) = celery_queue_rows(OTHERS, ["n.prepare"], {"n.prepare": 1})
    said = summarize_workers(OTHERS, [queue])
    assert (said.hue, said.text) == (
        "bad",
        "No worker is consuming n.prepare; 1 message is waiting.",
    )


def test_unavailable_heartbeats_are_reported_as_unknown() -> None:
    (queue,) = celery_queue_rows((), ["n.prepare"], None)
    assert queue.state is CeleryQueueState.UNKNOWN
    said = summarize_workers((), [queue], "Redis does not answer.")
    assert (said.hue, said.text, said.more) == (
        "unknown",
        "The status of the workers is unknown.",
        "Redis does not answer.",
    )


def test_waiting_messages_prove_nothing_while_workers_may_be_unlisted() -> None:
    (queue,) = celery_queue_rows((), ["n.call"], {"n.call": 3}, lists_all_workers=False)
    assert queue.state is CeleryQueueState.UNKNOWN


def test_a_report_round_trips_and_ignores_unknown_fields() -> None:
    report = ProcessStatus(
        kind=ProcessKind.WORKER,
        host="h",
        pid=1,
        up_ms=2,
        queues=("q",),
        jobs=(RunningTask(task="t", gid="g"),),
    )
    text = report.text()
    assert ProcessStatus.read(text) == report
    assert ProcessStatus.read(text.replace('{"kind"', '{"mood":"good","kind"', 1)) == report


def test_a_consumer_shows_its_queue_and_is_no_celery_worker() -> None:
    sent = ProcessStatus(kind=ProcessKind.CONSUME, host="a", pid=7, up_ms=1, consumes="redis a b")
    heartbeat = LastHeartbeat(name="c", ago_ms=0, report=ProcessStatus.read(sent.text()))
    shown = WorkerRow.from_heartbeat(heartbeat, NOW)
    assert (shown.display_name, shown.to_json()["queues"]) == ("concord consume", ("a b",))
    assert celery_queue_rows([shown], [], {}) == ()


def test_the_summary_accounts_for_every_row() -> None:
    summary = summarize_workers([row("a@1"), row("b@1", ago_ms=600_000), *OTHERS], [])
    assert str(summary.text).startswith("3 processes are online")
    assert summary.more == "1 other process is silent."

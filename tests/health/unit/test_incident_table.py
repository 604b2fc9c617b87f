"""The incidents and harmless events of a shop, with the status and the name that each must show."""

import json
from collections import defaultdict
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from coordination.alerts.content import Alert, email_body
from coordination.django_tasks.core.health_facts import RunFacts, ScheduleFacts
from coordination.health.assessment import assess
from coordination.health.core.peer_rules import PeerWait
from coordination.health.facts import (
    CoordinatorFacts,
    HealthFacts,
    ObjectSample,
    ProjectNeeds,
    QueueFacts,
    ServerOutage,
    ServerUse,
)
from coordination.health.rules import attempt_problems, schedule_problems
from coordination.health.rules.hanging_problems import RoundTripWatch
from coordination.health.types import AffectedObject, Cause, ObserverProgress
from coordination.queues.core.attempt_history import AttemptHistory, FailedAttempt, exception_in
from coordination.queues.core.stall_rules import BusyConsumer, QueueStall
from coordination.transactions.core.endings import EndingCount, ending_of, merge
from coordination.workers.heartbeats.types import LastHeartbeat, ProcessKind, ProcessStatus
from coordination.workers.supervisor.roles import Role
from tests.support.hanging import blocked, waiter

NOW = 1_800_000_000_000
QUEUE = "database tasks.default"
MINUTE = range(60, 0, -1)
"""Times are seconds ago, oldest first."""


def commits(name, times, error="", *, count=1):
    ending = ending_of("aborted" if error else "committed", error, timed_out=False)
    group = EndingCount(name=name, ending=ending, error=error, count=count, last_ms=0)
    return {"commits": [replace(group, last_ms=NOW - ago_s * 1000) for ago_s in times]}


def history(task, **fields):
    return AttemptHistory(queue=QUEUE, task=task, due_ms=-NOW, **fields)


def done(task, times, *, count=1, **fields):
    built = history(task, **fields)
    for ago_s in times:
        built.add_successes(count, at_ms=-ago_s * 1000)
    return {"attempts": [built.compacted()]}


def failed(task, error, *, messages, attempts_at=(60, 58, 54, 48, 36), gives_up=True):
    built = history(task)
    for ago_s in attempts_at:
        for number in range(messages):
            failure = FailedAttempt(
                message=f"{task} {number}",
                at_ms=-ago_s * 1000,
                task=task,
                exception=error,
                is_final=gives_up and ago_s == attempts_at[-1],
            )
            built.add_failure(failure, is_retry=ago_s != attempts_at[0], delay_ms=0)
    return {"attempts": [built]}


def crashed(task, times):
    """Return the reports of the successive workers that found one message's lease expired."""
    workers = [history(task) for _ in times]
    for number, (worker, ago_s) in enumerate(zip(workers, times, strict=True), start=1):
        failure = FailedAttempt(
            message="1",
            at_ms=-ago_s * 1000,
            task=task,
            exception="HandlerCrashed",
            crashes=[number],
        )
        worker.add_failure(failure, is_retry=number > 1, delay_ms=0)
    return {"attempts": workers}


def skipped(task, times):
    built = history(task)
    for ago_s in times:
        built.add_skip(at_ms=-ago_s * 1000)
    return {"attempts": [built]}


def queue(**fields):
    return {"queues": [QueueFacts(store="database", name="tasks.default", **fields)]}


def waiting(*depths, finished):
    return queue(ready=depths[-1], depths=depths, oldest_ms=35_000, in_flight=4, finished=finished)


def dead(count, *, new=None, ago_s=40):
    ago_ms = ago_s * 1000
    return queue(
        dead=count, new_dead=new or count, first_dead_ago_ms=ago_ms, last_dead_ago_ms=ago_ms
    )


def busy(task, ms=40_000, **fields):
    return {"busy": [BusyConsumer(queue=QUEUE, task=task, threads=4, ms=ms, **fields)]}


def stall(task, error, **fields):
    return {"stalls": [QueueStall(queue=QUEUE, task=task, error=error, ms=40_000, **fields)]}


def schedule(task, *runs):
    facts = ScheduleFacts(name=task, backend="", overdue_ms=None, error="", runs=runs)
    return {"inspected": list(schedule_problems.problems_of(facts, NOW))}


def outage(alias, error, cause=Cause.DATABASE_UNREACHABLE):
    server = ServerUse(cause=cause, alias=alias)
    return {"outages": [ServerOutage(server=server, error=error, since_ms=NOW - 60_000)]}


def in_doubt(name):
    return {"in_doubt": [AffectedObject("transaction", "shop-1", name)]}


def stuck(name, *steps):
    return {"stuck": [AffectedObject("transaction", "shop-1", name)], "stuck_steps": steps}


def unanswered(peer, times, *, answered_s=600):
    waits = [
        PeerWait(
            node=peer,
            gid=f"shop-{ago_s}",
            name="ship",
            asked_ms=NOW - ago_s * 1000,
            answered_ms=NOW - answered_s * 1000,
            has_timed_out=True,
            is_overdue=False,
        )
        for ago_s in times
    ]
    return {"peer_waits": waits}


def run_stopped(ago_s):
    return {"stopped": [ago_s * 1000]}


def assess_shop(*events):
    """Assess a shop in which other commits succeed all along."""
    given = defaultdict(list)
    for event in (commits("add_to_cart", MINUTE, count=20), *events):
        for key, values in event.items():
            given[key] += values
    status = ProcessStatus(
        kind=ProcessKind.PERFORM,
        host="web",
        pid=1,
        up_ms=600_000,
        attempts=tuple(given["attempts"]),
        busy_consumers=tuple(given["busy"]),
        stalls=tuple(given["stalls"]),
        task_queues=("default default",),
    )
    worker = LastHeartbeat(name="tasks", ago_ms=0, report=ProcessStatus.read(status.text()))
    of_attempts = attempt_problems.problems_of(
        worker.histories, (), now_ms=NOW, are_messages_gone=lambda *_: False
    )
    coordinator = CoordinatorFacts(
        now_ms=NOW,
        observer=ObserverProgress(is_stopped=False, is_lagging=False, as_of_ms=NOW, age_ms=0),
        queues=given["queues"],
        in_doubt=ObjectSample(count=len(given["in_doubt"]), objects=tuple(given["in_doubt"])),
        stuck=ObjectSample(count=len(given["stuck"]), objects=tuple(given["stuck"])),
        stuck_steps=given["stuck_steps"],
        peer_waits=given["peer_waits"],
        rule_rows=dict(given["rule_rows"]),
    )
    facts = HealthFacts(
        now_ms=NOW,
        needs=ProjectNeeds(
            node="shop",
            roles=frozenset({Role.TASKS, *given["silent_roles"]}),
            task_queues=("default default", *given["new_queues"]),
        ),
        outages=given["outages"],
        inspected=[*given["inspected"], *of_attempts],
        commits=merge(given["commits"]),
        heartbeats=[] if given["stopped"] else [worker],
        shutdowns=[
            replace(worker, ago_ms=ago_ms) for ago_ms in given["stopped"] + given["replaced"]
        ],
        coordinator=coordinator,
    )
    return assess(facts, {})


RECEIPTS = done("send_receipt", MINUTE, count=50)
BAD_DEPLOY = failed("make_invoice", "KeyError", messages=300)
REJECTS = {"attempts": [history("newsletter", refused_ms=-40_000)]}
TIMED_OUT_RUN = RunFacts(status="FAILED", age_ms=40_000, exception="HandlerTimeout")
SKIPPED_RUN = RunFacts(status="SUCCESSFUL", age_ms=0, exception="", was_skipped=True)
REJECTED_RUN = replace(TIMED_OUT_RUN, exception="Reject", was_refused=True)
LOCK_ROW = {
    "key": "database lock ledger",
    "name": "ledger",
    "count": 3,
    "owner": "web:1",
    "holding": 1,
    "is_long": False,
    "first_ms": NOW - 35_000,
}
CHECKOUTS = [waiter(pid, table="shop_product") for pid in range(2, 14)]
HTTP_503 = exception_in("HTTPError: HTTP Error 503: no receipt for ann")
AUDIT_ROW = {"name": "atomicity", "reason": "billing failed", "checked_ms": NOW, "stores": []}

# Each row has the status, the words that the alerts must contain, and what has happened.
# They must not contain a word that has a minus sign.
TABLE = {
    "second database read-only": (
        "down",
        "billing writable checkout -disk -participant",
        [
            outage("billing", "The database is read-only."),
            commits("checkout", MINUTE, "InternalError"),
        ],
    ),
    "second server's connections full": (
        "down",
        "billing max_connections audit checkout make_invoice -unreachable -address",
        [
            outage("billing", "FATAL: sorry, too many clients already"),
            commits("checkout", MINUTE, "OperationalError"),
            failed("make_invoice", "OperationalError", messages=20),
            {"rule_rows": [(Cause.VERDICT_OVERDUE, [AUDIT_ROW])]},
        ],
    ),
    "psql holds a popular row": (
        "degraded",
        "psql shop_product 148 pg_terminate_backend(1)",
        [{"inspected": blocked([CHECKOUTS] * 3, application="psql", age_ms=148_000)}],
    ),
    "second database 400 ms slower": (
        "degraded",
        "billing slow 400 -unreachable",
        [{"inspected": list(RoundTripWatch("billing", "db:5432").update(400, NOW))}],
    ),
    "broker down": (
        "down",
        "broker CELERY_BROKER_URL -running -participants",
        [
            outage("", "refused", Cause.BROKER_UNREACHABLE),
            {"silent_roles": [Role.PREPARE, Role.FINISH, Role.CALL]},
        ],
    ),
    "deploy adds a queue that no worker runs": (
        "down",
        "reports",
        [{"new_queues": ["default reports"]}],
    ),
    "provider returns 503": (
        "down",
        "send_receipt HTTPError 503). -ann",
        [failed("send_receipt", HTTP_503, messages=37), dead(37)],
    ),
    "peer project's workers are gone": (
        "down",
        "warehouse ship -compensation -pivot",
        [unanswered("warehouse", MINUTE), commits("ship", MINUTE, "Timeout"), stuck("ship")],
    ),
    "no worker receives a peer's answers": (
        "degraded",
        "finish -warehouse",
        [unanswered("warehouse", MINUTE), stuck("ship"), {"silent_roles": [Role.FINISH]}],
    ),
    "commit is stuck": ("degraded", "ship -compensation -pivot", [stuck("ship")]),
    "compensation is stuck": ("degraded", "compensation -pivot", [stuck("trip", "compensation")]),
    "burst of failures in a new queue": (
        "degraded",
        "50 import_row ValueError",
        [failed("import_row", "ValueError", messages=50, attempts_at=[6]), dead(50, ago_s=5)],
    ),
    "second database down": (
        "down",
        "billing checkout",
        [outage("billing", "refused"), commits("checkout", MINUTE, "OperationalError")],
    ),
    "provider down at the pivot": ("degraded", "booking", [in_doubt("booking")]),
    "provider down before the pivot": (
        "down",
        "booking ConnectionError",
        [commits("booking", MINUTE, "hotel voted no: ConnectionError: refused")],
    ),
    "lock held too long": ("degraded", "ledger", [{"rule_rows": [(Cause.LOCK_STUCK, [LOCK_ROW])]}]),
    "bad deploy": ("down", "make_invoice KeyError", [BAD_DEPLOY, dead(300)]),
    "bad deploy beside healthy tasks": ("down", "make_invoice KeyError", [BAD_DEPLOY, RECEIPTS]),
    "a few inputs fail among rejects": (
        "degraded",
        "send_receipt KeyError",
        [RECEIPTS, REJECTS, failed("send_receipt", "KeyError", messages=6), dead(18)],
    ),
    "web worker killed, run stopped": ("down", "checkout", [run_stopped(60), in_doubt("checkout")]),
    "connections full": ("down", "default clients", [outage("default", "too many clients")]),
    "periodic task hangs in every thread": (
        "down",
        "sync_rates",
        [busy("sync_rates"), waiting(6, 6, 6, 6, finished=0)],
    ),
    "tasks pile up behind exports that advance": (
        "degraded",
        "export advancing workers -hangs -Restart -slow -progress",
        [busy("export", ms=500, advancing=4), waiting(6, 7, 8, 9, finished=0)],
    ),
    "three threads hang beside an export that advances": (
        "degraded",
        "export advancing others -hangs -Restart",
        [busy("export", ms=500, advancing=1, overdue=3), waiting(6, 6, 6, 6, finished=0)],
    ),
    "threads are busy within their timeout": (
        "degraded",
        "sync_rates",
        [busy("sync_rates", has_timeout=True), waiting(6, 6, 6, 6, finished=0)],
    ),
    "thread outlives its timeout": (
        "degraded",
        "sync_rates HandlerTimeout",
        [
            stall("sync_rates", "HandlerTimeout", overrunning=1),
            schedule("sync_rates", TIMED_OUT_RUN),
        ],
    ),
    "skip follows a failed run": (
        "degraded",
        "sync_rates HandlerTimeout",
        [schedule("sync_rates", SKIPPED_RUN, TIMED_OUT_RUN)],
    ),
    "every run is skipped": ("degraded", "sync_rates", [skipped("sync_rates", range(400, 0, -2))]),
    "task kills its worker": (
        "degraded",
        "resize HandlerCrashed",
        [done("resize", MINUTE), crashed("resize", (100, 70, 40, 10))],
    ),
    "tasks only wait for an outage": (
        "degraded",
        "tasks.default",
        [waiting(90, 80, 70, 60, finished=0)],
    ),
    "tasks arrive faster than they end": (
        "degraded",
        "send_receipt workers -consumers -messages",
        [RECEIPTS, waiting(60, 70, 80, 90, finished=99)],
    ),
    "commits fail": (
        "down",
        "checkout IntegrityError. -workers",
        [commits("checkout", [61]), commits("checkout", MINUTE, "IntegrityError", count=3)],
    ),
    "rare commits fail": (
        "degraded",
        "refund IntegrityError",
        [commits("refund", range(600, 0, -100), "IntegrityError")],
    ),
    "commits fail in a capped history": (
        "down",
        "checkout",
        [commits("search", [1], count=9_000), commits("checkout", MINUTE[-10:], "IntegrityError")],
    ),
    "deadlocks": (
        "degraded",
        "checkout Deadlock",
        [commits("checkout", [9]), commits("checkout", MINUTE[-36:], "Deadlock")],
    ),
    "database lacks its tables": (
        "down",
        "checkout NotSupportedByStore",
        [commits("checkout", MINUTE[-45:], "NotSupportedByStore")],
    ),
    "slow commits succeed": ("ok", "", [commits("checkout", MINUTE[::18])]),
    "run restarts": ("ok", "", [run_stopped(10)]),
    "PostgreSQL restarts": ("ok", "", [commits("checkout", MINUTE[-12:], "OperationalError")]),
    "200 s import task": ("ok", "", [busy("import_rows", ms=200_000), queue(in_flight=4)]),
    "2-minute batch in one atomic() under a lock": (
        "ok",
        "",
        [{"inspected": blocked([CHECKOUTS[:1]] * 24, idle_ms=0)}, busy("reprice", ms=120_000)],
    ),
    "rolling deploy": (
        "ok",
        "",
        [{"replaced": [40_000, 5_000]}, RECEIPTS, waiting(0, 30, 20, 10, finished=40)],
    ),
    "15 s provider blip": (
        "ok",
        "",
        [
            done("send_receipt", MINUTE[:45]),
            failed("send_receipt", HTTP_503, messages=1, attempts_at=(15, 14, 12, 9, 4)),
            failed("send_receipt", HTTP_503, messages=14, attempts_at=(9, 6, 1), gives_up=False),
            dead(1, ago_s=4),
        ],
    ),
    "2,000 tasks for tomorrow": ("ok", "", [queue(published=2_000, delivered=0, depths=[0] * 6)]),
    "double clicks with one retried deadlock": (
        "ok",
        "",
        [commits("checkout", MINUTE, count=2), commits("checkout", [35], "Deadlock")],
    ),
    "peer is slow once": ("ok", "", [unanswered("warehouse", [20])]),
    "peer is back": ("ok", "", [unanswered("warehouse", MINUTE[:30], answered_s=2)]),
    "sold out": ("ok", "", [commits("checkout", MINUTE, "stock voted no: sold out")]),
    "declined cards": ("ok", "", [commits("booking", MINUTE[:22], "card voted no: declined")]),
    "four failed tasks": ("ok", "", [RECEIPTS, failed("export", "OSError", messages=4), dead(4)]),
    "overloaded machine": ("ok", "", [RECEIPTS, waiting(9, 14, 8, 11, finished=20)]),
    "draining batch": ("ok", "", [RECEIPTS, waiting(0, 0, 690, 610, 530, 450, finished=240)]),
    "batch of long tasks": (
        "ok",
        "",
        [busy("encode", usual_ms=90_000), waiting(9, 9, 9, 9, finished=0)],
    ),
    "one task waits behind exports that advance": (
        "ok",
        "",
        [busy("export", ms=500, advancing=4), waiting(1, 1, 1, 1, finished=0)],
    ),
    "run that advances holds the lock": (
        "ok",
        "",
        [{"attempts": [history("sync", advanced_ms=-500)]}, skipped("sync", range(400, 0, -2))],
    ),
    "twelve rejects": ("ok", "", [done("newsletter", [45], count=20), REJECTS, dead(12)]),
    "rejects not reported yet": ("ok", "", [dead(12, ago_s=5)]),
    "periodic task rejects": ("ok", "", [schedule("newsletter", REJECTED_RUN)]),
    "worker killed once": ("ok", "", [crashed("resize", [40])]),
    "long run overlaps the next": (
        "ok",
        "",
        [done("sync", [410], usual_ms=500_000), skipped("sync", range(400, 0, -2))],
    ),
    "retry leaves four old failures": (
        "ok",
        "",
        [BAD_DEPLOY, done("make_invoice", [5], count=300), dead(4, new=300)],
    ),
    "dead letters have stopped": ("ok", "", [dead(300, ago_s=70)]),
    "commits have recovered": (
        "ok",
        "",
        [commits("checkout", MINUTE[:40], "IntegrityError"), commits("checkout", (9, 6, 3))],
    ),
}


def mail_about(problem):
    alert = Alert(
        id="1",
        event="opened",
        node="shop",
        incident_id=1,
        problem=replace(problem, params=json.loads(json.dumps(problem.params))),
        started_at=datetime.now(UTC),
        ended_at=None,
        dashboard_url=None,
    )
    return email_body(alert)


@pytest.mark.parametrize(("status", "words", "events"), TABLE.values(), ids=TABLE)
def test_status_and_name(status, words, events):
    health = assess_shop(*events)
    mails = [mail_about(problem) for problem in health.problems]

    assert health.status == status
    for word in words.split():
        assert (word.removeprefix("-") in "".join(mails)) != word.startswith("-"), (word, mails)
    assert "add_to_cart" not in "".join(mails)
    assert len(mails) <= 1 + any("stopped" in event for event in events), "one cause, one alert"


def test_a_history_of_an_earlier_release_still_names_its_task():
    report = ProcessStatus(kind=ProcessKind.PERFORM, host="web", pid=1, up_ms=1, **BAD_DEPLOY)
    (stored,) = json.loads(report.text())["attempts"]
    released = {key: stored[key] for key in ("queue", "due_ms", "periods", "failures")}

    (problem,) = assess_shop({"attempts": [AttemptHistory.from_json(released)]}).problems

    assert str(problem.title).endswith("make_invoice, KeyError")

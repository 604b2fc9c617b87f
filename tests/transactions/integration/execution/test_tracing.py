"""With OpenTelemetry, one trace covers all parts of a transaction."""

import json
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from celery import signature
from celery.signals import before_task_publish
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from opentelemetry.trace import get_current_span

from config.servers import Servers
from coordination import distributed_transaction, lock, participant, queue
from coordination.connections import tracing
from coordination.exceptions import TransactionAborted
from coordination.queues.api import Delivery
from coordination.transactions import spans, tasks
from coordination.transactions.participants.context import Context
from coordination.transactions.recovery import sweeper
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.http.example_service import called
from tests.support.http.scripted_service import scripted
from tests.support.stack import WORKER, Stack
from tests.support.transactions import broker, ledger, traced_bodies
from tests.support.transactions.spans import Spans, Traced, forget, named, one, trace_of
from tests.support.waiting import until

pytestmark = WITH_LEDGERS

WITHOUT = """
import sys

sys.modules["opentelemetry"] = None  # an import of it fails
import django

django.setup()
from coordination import distributed_transaction, lock, queue
from tests.support.transactions import ledger

with lock("test:untraced"), distributed_transaction("untraced") as tx:
    tx.enlist("test.a.add", cents=-10)
    tx.enlist("test.b.hold", cents=10)
    tx.publish("untraced", {"order": 1})
q = queue("untraced")
(message,) = q.reserve(wait=10)
message.ack()
print(tx.result("applied"), dict(message.headers))
"""


@participant("test.traced.signs", using="bank_a")
def signs(ctx: Context) -> None:
    ledger.add(ctx, using="bank_a", cents=1)
    ctx.after_commit(signature("test.after", queue="test.traced"))


def work_off() -> None:
    """Deliver the waiting messages as a worker would."""
    for phase, task in (("prepare", tasks.prepare_branches), ("finish", tasks.finish_branches)):
        for message in taken(f"bank.{phase}"):
            task.apply(kwargs=message.kwargs, headers=message.headers, throw=True)


def taken(name: str) -> list[broker.Message]:
    waiting = broker.messages(name)
    with broker.queues() as client:
        client.delete(name)
    return waiting


def begin(*participants: str) -> str:
    tx = distributed_transaction("order", wait=False, deadline=60)
    for name in participants or ("bank.traced.add", "bank.traced.too"):
        tx.enlist(name, cents=1)
    return tx.submit()


def spans_in(file: Path) -> Spans:
    """Return the spans that a worker has written, ignoring an incomplete last line."""
    lines = file.read_text().splitlines(keepends=True) if file.exists() else []
    return [json.loads(line) for line in lines if line.endswith("\n")]


def test_one_trace_leads_from_the_request_through_the_workers_to_the_decision(
    traced: Traced, process_environment: dict[str, str], servers: Servers, tmp_path: Path
) -> None:
    written = tmp_path / "spans"
    included = ("--include", "tests.support.transactions.traced_bodies")
    queues = ("--queues", "bank.prepare,bank.finish", "--concurrency", "1", "-n", "traced@%h")
    stack = Stack(servers, process_environment | {traced_bodies.SPANS: str(written)})
    stack.run("worker", (*WORKER, *included, *queues))
    try:
        with traced.tracer.start_as_current_span("POST /checkout"):
            with distributed_transaction("checkout", deadline=60) as tx:
                tx.enlist("bank.traced.add", cents=-10)
                tx.enlist("bank.traced.too", cents=10)
        until(lambda: len(named(spans_in(written), "concord.finish")) == 2, "all spans are there")
    finally:
        stack.stop()

    request, called = one(traced.spans, "POST /checkout"), one(traced.spans, "concord.transaction")
    work = spans_in(written)
    assert {trace_of(span) for span in (request, called, *work)} == {trace_of(request)}
    assert called["parent_id"] == request["context"]["span_id"]
    assert called["attributes"] == {
        "concord.gid": tx.gid,
        "concord.transaction": "checkout",
        "concord.protocol": "2pc",
        "concord.outcome": "committed",
    }
    parts = [span for span in work if span["name"].startswith("concord.")]
    assert {span["parent_id"] for span in parts} == {called["context"]["span_id"]}
    votes = {
        span["attributes"]["concord.participant"]: span["attributes"]["concord.vote"]
        for span in named(work, "concord.prepare")
    }
    assert votes == {"bank.traced.add": "yes", "bank.traced.too": "yes"}
    ends = {span["attributes"]["concord.ended"] for span in named(work, "concord.finish")}
    assert ends == {"committed"}
    assert one(work, "concord.decide")["attributes"]["concord.outcome"] == "committed"
    prepared = {span["context"]["span_id"] for span in named(work, "concord.prepare")}
    assert one(work, "body")["parent_id"] in prepared


def test_transactions_that_share_a_message_keep_their_own_traces(
    traced: Traced, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = {}
    for name in ("first", "second"):
        with traced.tracer.start_as_current_span(name):
            requests[begin()] = name
    first, second = taken("bank.prepare")
    forget(monkeypatch)
    told = first.headers[spans.MESSAGE_HEADER] | second.headers[spans.MESSAGE_HEADER]
    more = [[second.kwargs["gid"], second.kwargs["seqs"]]]
    with traced.tracer.start_as_current_span("run/coordination.branch.prepare"):
        tasks.prepare_branches.apply(
            kwargs=first.kwargs | {"more": more},
            headers={spans.MESSAGE_HEADER: told},
            throw=True,
        )

    message = one(traced.spans, "run/coordination.branch.prepare")
    for name in ("concord.prepare", "concord.decide", "concord.finish"):
        parts = named(traced.spans, name)
        assert {part["attributes"]["concord.gid"] for part in parts} == set(requests)
        for part in parts:
            request = one(traced.spans, requests[part["attributes"]["concord.gid"]])
            assert trace_of(part) == trace_of(request)
            if name == "concord.prepare":  # the watchdog thread may record the votes
                links = [link["context"]["span_id"] for link in part["links"]]
                assert links == [message["context"]["span_id"]]


def test_sweepers_work_is_linked_to_the_original_trace(
    traced: Traced, monkeypatch: pytest.MonkeyPatch
) -> None:
    gid = begin()
    broker.clear()  # the message is lost, and so is its caller
    forget(monkeypatch)
    ledger.execute("default", "UPDATE concord_transaction SET next_at = '2000-01-01'")
    sweeper.sweep_once()
    forget(monkeypatch)
    work_off()

    assert Transaction.objects.get(gid=gid).outcome == "committed"
    called, swept = one(traced.spans, "concord.transaction"), one(traced.spans, "concord.sweep")
    assert [link["context"]["span_id"] for link in swept["links"]] == [called["context"]["span_id"]]
    parts = [*named(traced.spans, "concord.prepare"), *named(traced.spans, "concord.finish")]
    assert len(parts) == 4
    assert {trace_of(part) for part in parts} == {trace_of(swept)} != {trace_of(called)}


def test_no_vote_is_visible_in_the_trace(traced: Traced) -> None:
    with pytest.raises(TransactionAborted):
        with distributed_transaction("order") as tx:
            tx.enlist("test.b.hold", cents=200)
            tx.enlist("test.a.add", cents=1)

    called, held = one(traced.spans, "concord.transaction"), named(traced.spans, "concord.prepare")
    assert called["attributes"]["concord.outcome"] == "aborted"
    assert called["status"]["status_code"] == "ERROR"
    refused = next(span for span in held if span["attributes"]["concord.mode"] == "tcc")
    assert refused["attributes"]["concord.vote"] == "no"
    assert refused["status"] == {"status_code": "ERROR", "description": "not enough to hold"}


def test_tasks_sent_after_the_decision_are_in_the_trace(traced: Traced) -> None:
    sent: dict[str, int] = {}

    def publish(sender: str, **_more: object) -> None:
        sent[sender] = get_current_span().get_span_context().trace_id

    before_task_publish.connect(publish)
    then = signature("test.then", queue="test.traced")
    with distributed_transaction("order", then=then) as tx:
        tx.enlist("test.traced.signs")
        tx.enlist("test.b.add", cents=1)
    tx.result("applied")

    called = one(traced.spans, "concord.transaction")
    assert {name: f"0x{trace:032x}" for name, trace in sent.items()} == {
        "test.then": trace_of(called),
        "test.after": trace_of(called),
    }


@pytest.mark.parametrize(
    "told",
    [
        "no dict",
        {"traceparent": "00-11111111111111111111111111111111-1111111111111111-01"},
        {"GID": 7},
        {"GID": "00-1-1-01"},
        {"GID": f"00-{'0' * 32}-{'1' * 16}-01"},
        {"GID": f"ff-{'1' * 32}-{'1' * 16}-01"},
    ],
)
def test_a_malformed_traceparent_is_ignored(
    traced: Traced, monkeypatch: pytest.MonkeyPatch, told: object
) -> None:
    gid = begin()
    forget(monkeypatch)
    if isinstance(told, dict):
        told = {gid if key == "GID" else key: value for key, value in told.items()}
    for message in taken("bank.prepare"):
        headers = {spans.MESSAGE_HEADER: told}
        tasks.prepare_branches.apply(kwargs=message.kwargs, headers=headers, throw=True)

    assert Transaction.objects.get(gid=gid).outcome == "committed"
    assert [span["name"] for span in traced.spans] == ["concord.transaction"]


def test_unsampled_transaction_adds_no_header(
    traced: Traced, monkeypatch: pytest.MonkeyPatch
) -> None:
    unsampled = TracerProvider(sampler=ALWAYS_OFF).get_tracer("coordination")
    monkeypatch.setattr(tracing, "_tracer", lambda: unsampled)
    begin()
    (message,) = taken("bank.prepare")
    assert spans.MESSAGE_HEADER not in message.headers


def test_service_receives_the_calling_span(traced: Traced) -> None:
    with scripted() as service, called(service.url):
        with distributed_transaction("order") as tx:
            tx.enlist("far.add", cents=1)

    asking = [*named(traced.spans, "concord.prepare"), *named(traced.spans, "concord.finish")]
    assert [headers["traceparent"].split("-")[1:3] for headers in service.request_headers] == [
        [span["context"][part].removeprefix("0x") for part in ("trace_id", "span_id")]
        for span in asking
    ]
    assert {span["kind"] for span in asking} == {"SpanKind.CLIENT"}


def test_handler_is_linked_to_the_publisher(traced: Traced) -> None:
    q, stop, handled = queue("traced"), threading.Event(), list[Delivery]()

    def handler(message: Delivery) -> None:
        handled.append(message)
        if len(handled) == 2:
            stop.set()

    with traced.tracer.start_as_current_span("request"):
        q.publish({"order": 1}, headers={"shop": 7})
    with distributed_transaction("order") as tx:
        tx.publish("traced", {"order": 2})
    q.run(handler, concurrency=1, stop=stop)

    assert handled[0].headers["shop"] == 7
    direct, transactional = named(traced.spans, "process traced")
    request = one(traced.spans, "request")["context"]["span_id"]
    assert [link["context"]["span_id"] for link in direct["links"]] == [request]
    (link,) = transactional["links"]
    assert link["context"]["trace_id"] == trace_of(one(traced.spans, "concord.transaction"))


def test_a_lock_that_was_waited_for_has_a_span_and_others_have_none(traced: Traced) -> None:
    name, released = "test:traced", threading.Event()
    held = lock(name).acquire()
    assert held is not None

    def release() -> None:
        until(lambda: len(lock(name).info().waiters) == 1, "somebody waits")
        held.release()
        released.set()

    threading.Thread(target=release).start()
    with traced.tracer.start_as_current_span("request"):
        with lock(name, wait=30), lock("test:free"):
            pass
    assert released.wait(30)

    waited = one(traced.spans, "concord.lock.wait")
    assert waited["parent_id"] == one(traced.spans, "request")["context"]["span_id"]


def test_without_opentelemetry_everything_works(process_environment: dict[str, str]) -> None:
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT],
        env=process_environment | {"DJANGO_SETTINGS_MODULE": "config.settings"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.splitlines()[-1] == "committed {}"

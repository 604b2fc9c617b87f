"""A real worker on the real broker runs signed calls, and nothing else has an effect."""

import json
import random
import uuid
from collections import Counter
from contextlib import ExitStack
from functools import partial

import pytest
import redis
from celery import Celery, chain, current_app, signature

from coordination import counter, tasks
from coordination.base.celery_api import refusals, relays
from coordination.locks.continuations.tables import Continuation
from coordination.security.audit.tables import AuditEntry
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.security.signed_calls import ENCRYPTION, SIGNING, sign
from tests.support.stack import WORKER, Stack
from tests.support.transactions import broker
from tests.support.waiting import until
from tests.support.workers.apps import temporary_app

pytestmark = pytest.mark.django_db(transaction=True, databases=ALIASES)

TIMEOUT_S = 180
DEPOSITS = [{"participant": "bank.a.deposit", "args": {"account": n, "cents": 1}} for n in (1, 2)]
LOOT = signature("billing.loot", queue="loot")
REASON = {"actor": "mallory", "reason": "stuck since noon"}


@pytest.fixture
def stack(servers, process_environment, own_redis, settings):
    """Turn signing and encryption on, here and in the processes that the test starts."""
    own_redis.enable_aof()
    stores = {"redis": {"BACKEND": "redis", "LOCATION": own_redis.url}}
    settings.COORDINATION = settings.COORDINATION | {
        "STORES": stores,
        "SIGNING": SIGNING,
        "ENCRYPTION": ENCRYPTION,
    }
    environment = {
        "DJANGO_SETTINGS_MODULE": "tests.support.security.signing_settings",
        "LOG_LEVEL": "CRITICAL",
        "TEST_STORE_URL": own_redis.url,
    }
    broker.clear()
    stack = Stack(servers, process_environment | environment)
    yield stack
    stack.stop()
    broker.clear()


@pytest.fixture
def worker(stack):
    """Start a worker that handles the messages of `bank.call` one at a time."""
    stack.run("signing", (*WORKER, "--queues", "bank.call", "--concurrency", "1"))
    return stack


@pytest.fixture
def app(settings):
    """Return the Celery app of a calling service."""
    url = settings.CELERY_BROKER_URL
    with temporary_app("billing", broker=url, backend=url, fixups=[]) as app:
        yield app


def as_stranger():
    """Return a context in which this process, which has the project's keys, signs nothing."""
    return relays.handling("stranger", {"callbacks": ["coordination."]})


def call(app, options):
    response = app.send_task(**options).get(timeout=TIMEOUT_S)
    assert response["ok"], response
    return response


def prepare_targets(app):
    """Return calls that would have an effect now, and handled messages that would have one too."""
    handled = []

    def run(task, caller="billing", **arguments):
        handled.append(sign(task, arguments, caller, ttl=3600))
        return call(app, handled[-1])

    held, free = "billing:lock-held", "billing:lock-free"
    run("lock.force_release", "ops", name=held, **REASON)
    grant = run("lock.acquire", name=held, ttl=900)["grant"]
    run("lock.renew", name=held, grant=grant, ttl=900)
    other = run("lock.acquire", name=free, ttl=900)["grant"]
    assert not run("lock.acquire", name=free, ttl=900)["granted"]
    run("lock.release", name=free, grant=other)
    assert not run("counter.compare_and_set", name="billing:n", expected=1, new=9)["written"]
    run("counter.add", name="billing:n")
    assert not run("queue.reserve", name="billing:q")["messages"]
    for body in range(3):
        run("queue.publish", name="billing:q", body=body)
    receipts = [run("queue.reserve", name="billing:q")["messages"][0]["receipt"]]
    gid = run("transaction.begin", name="billing:pay", branches=DEPOSITS, deadline=900)["gid"]
    calls = [
        ("lock.acquire", {"name": free}),
        ("lock.run_locked", {"name": free, "signature": {"task": "billing.work"}}),
        ("lock.renew", {"name": held, "grant": grant}),
        ("lock.release", {"name": held, "grant": grant}),
        ("lock.force_release", {"name": held, **REASON}),
        ("counter.add", {"name": "billing:n"}),
        ("counter.compare_and_set", {"name": "billing:n", "expected": 1, "new": 9}),
        ("queue.publish", {"name": "billing:q", "body": "forged"}),
        ("queue.reserve", {"name": "billing:q"}),
        ("queue.ack", {"name": "billing:q", "receipts": receipts}),
        ("queue.nack", {"name": "billing:q", "receipts": receipts}),
        ("transaction.begin", {"name": "billing:pay", "branches": DEPOSITS}),
        ("transaction.cancel", {"gid": gid}),
        *((f"branch.{phase}", {"gid": gid, "seqs": [1]}) for phase in ("prepare", "finish")),
    ]
    return calls, handled


def invalid_message(kind, rng, calls, handled):
    """Return the options of `send_task` for a message that must have no effect."""
    task, arguments = rng.choice(calls)
    options = sign(task, arguments, "bank")
    signed = options["kwargs"]["signed"]
    if kind == "altered":
        part = rng.choice(sorted(signed))
        at = rng.randrange(len(signed[part]))
        other = rng.choice([each for each in '0a"{\n😀' if each != signed[part][at]])
        signed[part] = signed[part][:at] + other + signed[part][at + 1 :]
    elif kind == "readdressed":
        others = [f"coordination.{other}" for other, _ in calls if other != task]
        options |= rng.choice([{"name": rng.choice(others)}, {"task_id": str(uuid.uuid4())}])
    elif kind == "unsigned":
        options["kwargs"] = rng.choice([arguments, {"signed": [1]}, {"sealed": signed}])
    elif kind == "relayed":  # the worker itself sends the callback of one of Celery's own tasks
        link = signature(options["name"], kwargs=arguments, immutable=True, queue="bank.call")
        return {"name": "celery.accumulate", "args": [1], "link": link, "queue": "bank.call"}
    elif kind == "expired":
        options = sign(task, arguments, "billing", ttl=-rng.uniform(0.01, 1e5))
    elif kind == "replayed":
        options = dict(rng.choice(handled))
    elif task in ("lock.force_release", "transaction.cancel"):
        options = sign("lock.force_release", {"name": "billing:lock-held", **REASON}, "billing")
    else:
        foreign = rng.random() < 0.5 and "name" in arguments
        changed = arguments | {"name": "payroll"} if foreign else arguments
        options = sign(task, changed, "billing" if foreign else "ops")
    return options | rng.choice([{}, {"link": LOOT}, {"chain": [LOOT]}, {"link_error": LOOT}])


def send_under_another_id(app, options):
    """Send a signed call whose body claims the signed task id, while its header has another."""
    name = options["name"]
    message = app.amqp.create_task_message(str(uuid.uuid4()), name, kwargs=options["kwargs"])
    message.body[2]["id"] = options["task_id"]
    with app.producer_or_acquire() as producer:
        app.amqp.send_task_message(producer, name, message, queue="bank.call")


def state(store_url):
    """Return everything that a task could change."""
    with redis.Redis.from_url(store_url) as store:
        keys = [key for key in store.scan_iter() if not key.startswith(b"concord:{bank}:")]
        stored = {key: store.dump(key) for key in keys}
    rows = [list(model.objects.values()) for model in (Transaction, Branch, Continuation)]
    actions = AuditEntry.objects.exclude(status="refused").count()
    return stored, rows, actions, broker.messages("loot")


def drain(app):
    """Wait until the worker has handled every message, and then the messages that those sent."""
    for _ in range(2):
        call(app, sign("counter.get", {"name": "billing:n"}))


def test_none_of_1000_invalid_messages_has_an_effect(worker, app, own_redis):
    calls, handled = prepare_targets(app)
    before, pid, rng = state(own_redis.url), worker.pid("signing"), random.Random(24)
    kinds = ("altered", "readdressed", "unsigned", "relayed", "expired", "replayed", "out of scope")

    for number in range(1_000):
        options = invalid_message(kinds[number % len(kinds)], rng, calls, handled)
        with as_stranger():
            app.send_task(**options, ignore_result=True)
    send_under_another_id(app, sign(*calls[0]))
    drain(app)

    assert state(own_redis.url) == before
    assert worker.pid("signing") == pid
    refused = Counter(AuditEntry.objects.filter(status="refused").values_list("actor", flat=True))
    assert refused[refusals.UNVERIFIED_ACTOR] == refusals.UNVERIFIED_MAX
    # The worker does run the genuine request of the transaction that the forged ones named.
    with broker.queues() as client:
        client.rpoplpush("bank.prepare", "bank.call")
    drain(app)
    assert list(Branch.objects.values()) != before[1][1]


def test_imported_tasks_are_signed_and_encrypted(worker, app, monkeypatch):
    monkeypatch.setattr(current_app.tasks["coordination.queue.reserve"], "_backend", app.backend)
    add = tasks.counter_add

    chain(add.si("n"), tasks.publish.si("q", "MARKER"), add.si("n", 10)).delay()
    until(lambda: counter("n").get() == 11, "the chain has run", within_s=TIMEOUT_S)
    result = tasks.reserve.delay("q")

    assert result.get(timeout=TIMEOUT_S)["messages"][0]["body"] == "MARKER"
    assert result.result == result.get()
    assert "MARKER" not in json.dumps(app.AsyncResult(result.id).get(timeout=TIMEOUT_S))


def test_signed_calls_on_rabbitmq_with_rpc_replies(rabbitmq_url, stack):
    command = (*WORKER, "--queues", "bank.call,bank.prepare,bank.finish", "--concurrency", "1")
    stack.run("signing", command, {"BROKER": "rabbitmq", "RABBITMQ_URL": rabbitmq_url})
    name, task = "billing:n", "coordination.counter.add"
    options = {"broker": rabbitmq_url, "backend": "rpc://", "set_as_current": False, "fixups": []}
    with Celery("billing", **options) as app, ExitStack() as cleanup:
        cleanup.callback(app.backend.result_consumer.stop)
        reply = {"reply_to": app.thread_oid}
        swap = sign("counter.compare_and_set", {"name": name, "expected": 1, "new": 9}, **reply)
        assert not call(app, swap)["written"]
        in_header = sign("counter.add", {"name": name}, **reply)  # as release 0.9 could send it
        in_header["headers"] = {"concord_signed": in_header.pop("kwargs")["signed"]}
        with as_stranger():
            assert call(app, in_header)["value"] == 1

        app.send_task(**swap, ignore_result=True)
        with as_stranger():
            unsigned = app.send_task(task, (name,), queue="bank.call").get(timeout=TIMEOUT_S)
        assert (unsigned["code"], counter(name).get()) == ("bad_signature", 1)

        begin = {"name": "billing:pay", "branches": DEPOSITS, "deadline": 900}
        gid = call(app, sign("transaction.begin", begin, **reply))["gid"]
        status = partial(sign, "transaction.status", {"gid": gid}, **reply)
        until(lambda: call(app, status())["applied"], "it has finished", within_s=TIMEOUT_S)
        # The participant's vote shows that the worker accepted its own internal message.
        assert "bank.a.deposit voted no" in call(app, status())["reason"]

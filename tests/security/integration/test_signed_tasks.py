"""Signing, scopes and replays of Concord's tasks, run in this process against real stores."""

import logging
import sys
import uuid
from collections import deque
from decimal import Decimal

import pytest
from celery import chain, current_app, group, signature

from coordination import counter, queue, tasks
from coordination.audit.tables import AuditEntry
from coordination.celery_support import refusals, routing, signatures
from coordination.checks.signing import check_envelope_ttl, check_signing_on_deploy
from coordination.exceptions import BadSignature, InvalidArgument
from coordination.runtime import clock
from coordination.transactions.core.types import Phase
from coordination.transactions.execution import worker
from coordination.transactions.messaging import dispatch, peer_signatures
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.security.signed_calls import ENCRYPTION, OWN, SIGNING, sign
from tests.support.transactions import broker

pytestmark = [pytest.mark.django_db(databases=ALIASES), pytest.mark.core]
commits = pytest.mark.django_db(transaction=True, databases=ALIASES)

ALL_TASKS = sorted(name for name in current_app.tasks if name.startswith("coordination."))
INTERNAL = [name for name in ALL_TASKS if current_app.tasks[name].ignore_result]
DEPOSIT = {"participant": "bank.a.deposit", "args": {"account": 2, "cents": 1}}
LOG_MODE = SIGNING | {"UNSIGNED": "log"}
GID = "bank-00000000-0000000000000000"


@pytest.fixture(autouse=True)
def configure(settings, monkeypatch):
    def configure(**changes):
        settings.COORDINATION = settings.COORDINATION | changes

    monkeypatch.setattr(refusals, "_unverified_at", deque(maxlen=refusals.UNVERIFIED_MAX))
    configure(SIGNING=SIGNING, CONTINUATIONS=["*"])
    broker.clear()
    yield configure
    broker.clear()


@pytest.fixture
def name():
    return f"billing:lock-{uuid.uuid4().hex}"


def deliver(options, **more):
    """Run a message through the registered task, as a worker does."""
    task = current_app.tasks[options["name"]]
    return task.apply(kwargs=options["kwargs"], task_id=options["task_id"], **more)


def call(task, caller="billing", **arguments):
    return deliver(sign(task, arguments, caller)).get()


def deliver_sent(queue="bank.call"):
    """Run the only message that waits in the broker's queue."""
    (sent,) = broker.messages(queue)
    broker.clear()
    task = current_app.tasks[sent.task]
    return task.apply(sent.args, sent.kwargs, task_id=sent.id, headers=sent.headers).get()


@pytest.mark.parametrize("task", ALL_TASKS)
def test_every_task_rejects_an_unsigned_message_and_drops_its_callbacks(task, caplog):
    callback = signature("billing.loot", queue="loot")

    response = current_app.tasks[task].apply(("billing:x",), link=callback).get()

    assert response == "refused" or response["code"] == "bad_signature"
    assert f"Rejected a message for {task}" in caplog.text
    assert not broker.messages("loot")


@pytest.mark.parametrize("task", INTERNAL)
def test_callers_key_cannot_sign_an_internal_task(task):
    assert call(task.removeprefix("coordination."), gid=GID, seqs=[1]) == "refused"


@pytest.mark.parametrize(
    "changes", [{"secret": "x" * 32}, {"key_id": "k2"}, {"node": "shop"}, {"ttl": -1}, {"ttl": 1e6}]
)
@pytest.mark.parametrize("signing", [SIGNING, LOG_MODE], ids=["reject", "log"])
def test_invalid_signature_is_rejected(configure, signing, changes, name):
    configure(SIGNING=signing)

    response = deliver(sign("counter.add", {"name": name}, **changes)).get()

    assert (response["code"], counter(name).get()) == ("bad_signature", 0)


def test_task_id_and_callbacks_come_from_the_signature(name):
    options = sign(
        "counter.add", {"name": name}, callbacks=[dict(signature("billing.done", queue="done"))]
    )

    assert deliver(options | {"task_id": "other"}).get()["code"] == "bad_signature"
    assert deliver(options, link=signature("billing.loot", queue="loot")).get()["value"] == 1

    assert (len(broker.messages("done")), broker.messages("loot")) == (1, [])
    assert counter(name).add(op_id=options["task_id"]) == 1


@commits
@pytest.mark.parametrize("mailbox", ["redis", None], ids=["redis", "lock store"])
def test_replay_of_a_refused_call_does_not_succeed_later(configure, mailbox, name):
    configure(TRANSACTIONS={"MAILBOX": mailbox}, DEFAULT=mailbox or "database")
    options = sign("lock.acquire", {"name": name})
    grant = call("lock.acquire", name=name)["grant"]
    assert deliver(options).get()["granted"] is False
    assert call("lock.release", name=name, grant=grant)["ok"]

    assert deliver(options).state == "IGNORED"

    assert not call("lock.info", name=name)["holders"]


@commits
@pytest.mark.parametrize("mailbox", ["redis", None], ids=["redis", "lock store"])
def test_message_runs_again_if_its_worker_died(configure, mailbox, name, monkeypatch):
    configure(TRANSACTIONS={"MAILBOX": mailbox}, DEFAULT=mailbox or "database")
    options = sign("counter.add", {"name": name})
    with monkeypatch.context() as patch:
        patch.setattr("coordination.counters.tasks.counter", lambda *_, **__: sys.exit())
        with pytest.raises(SystemExit):
            deliver(options)

    assert deliver(options).get()["value"] == 1


def publish_branch(queue, **args):
    args |= {"queue": queue, "messages": [{"body": 1}]}
    return {"participant": "concord.queue.publish", "args": args}


def begin(*branches, **more):
    return "transaction.begin", {"name": "billing:pay", "branches": list(branches), **more}


@pytest.mark.parametrize(
    ("task", "arguments"),
    [
        ("counter.get", {"name": "payroll"}),
        ("counter.get", {"name": ["billing:x"]}),
        ("queue.reserve", {"name": "payroll"}),
        ("lock.acquire", {"name": "billing:x", "then": {"task": "payroll.pay"}}),
        ("lock.run_locked", {"name": "billing:x", "signature": {"task": "coordination.lock.info"}}),
        begin(DEPOSIT, name="payroll"),
        begin(DEPOSIT, {"participant": "bank.b.deposit"}),
        begin(DEPOSIT, then={"task": "payroll.pay"}),
        begin(publish_branch("payroll")),
        begin(publish_branch("billing:x", declared={"dead_letter": "payroll"})),
        begin({"participant": "concord.counter.add", "args": {"counter": "payroll"}}),
    ],
)
def test_every_name_in_a_call_must_be_in_scope(task, arguments):
    assert call(task, **arguments)["code"] == "not_permitted"


def test_task_must_be_in_scope(name):
    assert call("lock.info", "ops", name=name)["code"] == "not_permitted"


@commits
def test_force_release_needs_its_grant_and_records_the_keys_owner(configure, name):
    arguments = {"name": name, "actor": "mallory", "reason": "stuck since noon"}
    token = call("lock.acquire", name=name)["token"]

    assert call("lock.force_release", **arguments)["code"] == "not_permitted"
    configure(READ_ONLY=True)
    assert call("lock.force_release", "ops", **arguments)["code"] == "not_permitted"
    configure(READ_ONLY=False)
    assert call("lock.force_release", "ops", **arguments)["tokens"] == [token]

    entries = AuditEntry.objects.filter(name=name, entry_point="task").order_by("number")
    assert list(entries.values_list("actor", "status")) == [
        ("billing", "refused"),
        ("ops", "refused"),
        ("ops", "started"),
        ("ops", "done"),
    ]


@commits
@pytest.mark.parametrize("caller", ["billing", "ops"])
def test_force_release_with_a_missing_argument_is_recorded_as_refused(caller, name):
    assert call("lock.force_release", caller, name=name)["code"] == "invalid_argument"

    (entry,) = AuditEntry.objects.all()
    assert (entry.name, entry.actor, entry.status) == (name, caller, "refused")
    assert "reason" in entry.error


@commits
def test_run_locked_refuses_a_task_that_would_need_a_signature(configure, name):
    arguments = {"name": name, "signature": {"task": "coordination.counter.add", "args": [name]}}

    assert "task of your own" in call("lock.run_locked", "bank", **arguments)["message"]

    assert not broker.messages("bank.call")
    configure(SIGNING=LOG_MODE)
    assert call("lock.run_locked", "bank", **arguments)["ok"]
    assert (deliver_sent(), counter(name).get()) == ("done", 1)


@commits
def test_transaction_of_another_caller_needs_an_operators_grant():
    def begun(name, caller):
        branches = [DEPOSIT, publish_branch("billing:q")]
        return call("transaction.begin", caller, name=name, branches=branches, deadline=600)["gid"]

    own, foreign = begun("billing:pay", "billing"), begun("payroll", "bank")

    assert call("transaction.status", gid=own)["ok"]
    assert call("transaction.cancel", gid=own)["outcome"] == "aborted"
    assert call("transaction.status", gid=foreign)["code"] == "not_permitted"
    assert call("transaction.cancel", gid=foreign)["code"] == "not_permitted"
    assert Transaction.objects.get(gid=foreign).outcome is None
    assert call("transaction.cancel", "ops", gid=foreign)["outcome"] == "aborted"
    results = AuditEntry.objects.exclude(status="started").order_by("number")
    assert list(results.values_list("name", "actor", "status")) == [
        (foreign, "billing", "refused"),
        (foreign, "ops", "done"),
    ]


@commits
def test_replayed_prepare_messages_do_not_use_up_the_attempts(monkeypatch):
    monkeypatch.setattr(worker, "OVERTAKEN_PAUSES_MS", ())
    monkeypatch.setitem(worker._HANDLERS, Phase.PREPARE, (lambda works: None, None))  # no vote
    gid = call("transaction.begin", "bank", name="pay", branches=[DEPOSIT], deadline=600)["gid"]

    def attempts_after_replays(*, redelivered=False):
        sent = broker.messages("bank.prepare")[-1]
        task = current_app.tasks[sent.task]
        for _ in range(12):
            delivery = {"redelivered": redelivered}
            task.push_request(id=sent.id, headers=sent.headers, delivery_info=delivery)
            try:
                task.run(*sent.args, **sent.kwargs)
            finally:
                task.pop_request()
        return Branch.objects.get(transaction=gid).attempts

    assert attempts_after_replays() == 1
    assert attempts_after_replays(redelivered=True) == 2
    assert dispatch.send(Phase.PREPARE, {gid: [1]}, node="bank")  # as the sweeper does
    assert attempts_after_replays() == 3


def test_key_rotation_accepts_messages_in_flight(configure, name):
    tasks.counter_add.delay(name)
    configure(SIGNING={"KEYS": {"k2": "new-" * 8, "k1": OWN}})
    assert deliver_sent()["value"] == 1

    tasks.counter_add.delay(name)
    configure(SIGNING={"KEYS": {"k1": OWN, "k2": "new-" * 8}})
    assert deliver_sent()["value"] == 2

    tasks.counter_add.delay(name)
    configure(SIGNING={"KEYS": {"k2": "new-" * 8}})
    assert deliver_sent()["code"] == "bad_signature"


def test_log_mode_runs_an_unsigned_message_and_logs_it(configure, name, caplog):
    configure(SIGNING=LOG_MODE)
    current_app.send_task("coordination.counter.add", (name,))

    assert deliver_sent()["value"] == 1
    assert "Accepted a message for coordination.counter.add" in caplog.text


@pytest.mark.parametrize("worker", [None, LOG_MODE, SIGNING], ids=["off", "log", "reject"])
@pytest.mark.parametrize("sender", [LOG_MODE, SIGNING], ids=["log", "reject"])
def test_worker_in_any_mode_runs_a_signed_call(configure, sender, worker, name, caplog):
    configure(SIGNING=sender)
    tasks.counter_add.delay(name, amount=2)
    assert dispatch.send(Phase.FINISH, {GID: [1]}, node="bank")
    (finish,) = broker.messages("bank.finish")
    if sender is LOG_MODE:  # an earlier release reads only the plain arguments
        assert broker.messages("bank.call")[0].kwargs == {"amount": 2}
        assert finish.kwargs == {"gid": GID, "seqs": [1]}
    configure(SIGNING=worker)

    assert deliver_sent()["value"] == 2
    assert "Accepted a message" not in caplog.text


def skip_two_hours(monkeypatch):
    now_ms = clock.time_ms
    monkeypatch.setattr(clock, "time_ms", lambda: now_ms() + 7_200_000)


def test_delayed_call_is_valid_from_when_it_is_due(name, monkeypatch):
    tasks.counter_add.apply_async((name,), countdown=7200)
    (sent,) = broker.messages("bank.call")
    options = {"name": sent.task, "kwargs": sent.kwargs, "task_id": sent.id}

    assert deliver(options).get()["code"] == "bad_signature"
    skip_two_hours(monkeypatch)
    assert deliver(options).get()["value"] == 1


@pytest.mark.parametrize("signing", [SIGNING, None], ids=["signed", "unsigned"])
@pytest.mark.parametrize("encryption", [ENCRYPTION, None], ids=["encrypted", "clear"])
def test_imported_tasks_work_in_eager_mode(configure, signing, encryption, name, settings):
    configure(SIGNING=signing, ENCRYPTION=encryption)
    settings.CELERY_TASK_ALWAYS_EAGER = True
    add, body = tasks.counter_add, {"total": Decimal("1.50"), "id": uuid.uuid4()}
    reused = add.s(10)

    assert add.delay(name).get()["value"] == 1
    assert add.apply_async((name,), countdown=7200).get()["value"] == 2
    assert add(name, op_id="direct")["value"] == 3
    assert chain(add.si(name), add.si(name)).delay().get()["value"] == 5
    assert [reused.delay(name).get()["value"] for _ in range(2)] == [15, 25]
    assert tasks.publish.apply((name, body)).get()["ok"]
    assert tasks.reserve.delay(name).get()["messages"][0]["body"] == body
    with pytest.raises(InvalidArgument):
        add.delay()


def test_each_step_of_a_stored_chain_counts_in_eager_mode(configure, name, settings):
    configure(SIGNING=None)
    settings.CELERY_TASK_ALWAYS_EAGER = True
    steps = chain(tasks.counter_add.si(name), tasks.counter_add.si(name))

    routing.send_signature(dict(steps), task_id="after-commit")

    assert counter(name).get() == 2


@pytest.mark.parametrize(("signing", "encryption"), [(SIGNING, None), (None, ENCRYPTION)])
def test_batches_that_cannot_be_protected_are_refused(configure, signing, encryption, name):
    configure(SIGNING=signing, ENCRYPTION=encryption)
    add = tasks.counter_add

    for method in (add.map, add.starmap, add.chunks):
        with pytest.raises(InvalidArgument, match="group"):
            method([(name,)])
    assert [each["value"] for each in group(add.si(name), add.si(name)).apply().get()] == [1, 2]


def test_previous_result_cannot_join_a_signed_signature(name):
    travelled = signature(dict(tasks.counter_add.s(1)))

    assert "si()" in travelled.apply((name,)).get()["message"]


def test_imported_task_does_not_sign_a_foreign_envelope(name):
    with pytest.raises(BadSignature):
        tasks.counter_add.delay(**sign("counter.add", {"name": name})["kwargs"])


def test_stored_callback_is_signed_when_it_is_sent(name, monkeypatch):
    payload = signatures.to_payload(tasks.counter_add.si(name), what="then")

    skip_two_hours(monkeypatch)
    routing.send_signature(payload, args=({"ok": True},), task_id="then")

    assert deliver_sent()["value"] == 1


@commits
def test_lock_continuation_is_signed(name):
    then = {"task": "billing.granted", "options": {"queue": "granted"}}

    assert call("lock.acquire", name=name, then=then)["state"] == "granted"

    assert "signed" in broker.messages("bank.call")[0].kwargs
    assert deliver_sent() == "sent"


@commits
def test_peers_message_needs_no_second_signature(configure):
    secret = {"k": "peer" * 8}
    configure(NODE="shop", PEERS={"bank": secret})
    sealed = peer_signatures.sign_message(dispatch.VOTE_TASK, "bank", {"gid": GID, "seq": 1})
    configure(NODE="bank", PEERS={"shop": secret})

    response = current_app.tasks[dispatch.VOTE_TASK].apply(kwargs={"sealed": sealed}).get()

    assert "is unknown" in response["message"]


@pytest.mark.parametrize("signing", [SIGNING, LOG_MODE, None], ids=["reject", "log", "off"])
@pytest.mark.parametrize("encryption", [ENCRYPTION, None], ids=["encrypted", "clear"])
def test_payloads_are_in_clear_text_only_without_encryption(
    configure, signing, encryption, name, caplog
):
    caplog.set_level(logging.INFO, "celery.app.trace")
    configure(SIGNING=signing, ENCRYPTION=encryption)
    tasks.publish.delay(name, "MARKER")
    (sent,) = broker.messages("bank.call")
    assert deliver_sent()["ok"]
    tasks.reserve.delay(name)
    response = deliver_sent()

    assert ["MARKER" in str(each) for each in (sent, response)] == [encryption is None] * 2
    assert tasks.reserve.decrypt_response(response)["messages"][0]["body"] == "MARKER"
    assert "MARKER" not in sent.headers["argsrepr"]
    logged = [record.data for record in caplog.records if record.name == "celery.app.trace"]
    assert len(logged) == 2
    assert "MARKER" not in str(logged)
    assert queue(name).reserve(1) == []


@pytest.mark.parametrize(
    ("signing", "ids"), [(None, ["concord.W200"]), (LOG_MODE, ["concord.W201"]), (SIGNING, [])]
)
def test_deployment_check_warns_unless_unsigned_tasks_are_rejected(configure, signing, ids):
    configure(SIGNING=signing)

    assert [each.id for each in check_signing_on_deploy(None)] == ids


@pytest.mark.parametrize(
    ("changes", "options", "ids"),
    [
        ({}, {}, []),
        ({"ENVELOPE_TTL": 3600}, {}, ["concord.W202"]),
        ({"ENVELOPE_TTL": 3600}, {"visibility_timeout": 60}, []),
        ({}, {"visibility_timeout": 43_200}, ["concord.W202"]),
        ({"OP_ID_TTL": 3600}, {}, ["concord.W202"]),
        ({"ENVELOPE_TTL": 3600, "SIGNING": None}, {}, []),
    ],
)
def test_check_warns_if_a_redelivered_task_has_expired(configure, settings, changes, options, ids):
    configure(**changes)
    settings.CELERY_BROKER_TRANSPORT_OPTIONS = options

    assert [each.id for each in check_envelope_ttl(None)] == ids

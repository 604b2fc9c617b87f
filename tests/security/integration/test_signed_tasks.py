"""Signing, scopes and replays of Concord's tasks, run in this process against real stores."""

import logging
import sys
import uuid
from collections import deque
from copy import deepcopy
from decimal import Decimal

import pytest
from celery import chain, current_app, group, signature
from celery.app.trace import build_tracer
from celery.exceptions import Ignore
from django.core.exceptions import ImproperlyConfigured

from coordination import counter, queue, tasks
from coordination.base.celery_api import refusals, replays, routing, signatures
from coordination.base.celery_api.tables import HandledCall, RejectedCall
from coordination.exceptions import InvalidArgument
from coordination.health.checks.signing import check_signing_key, check_signing_on_deploy
from coordination.health.probes.rejection_inspection import RejectionInspection
from coordination.locks.stores.tables import LockAnswer
from coordination.runtime import clock
from coordination.security.audit.tables import AuditEntry
from coordination.transactions.core.types import Phase
from coordination.transactions.execution import worker
from coordination.transactions.messaging import dispatch, peer_signatures
from coordination.transactions.stores.tables import Branch, Transaction
from tests.support.databases import ALIASES
from tests.support.security.signed_calls import ENCRYPTION, OWN, SIGNING, sign
from tests.support.transactions import broker

pytestmark = pytest.mark.django_db(databases=ALIASES)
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


def receive(task, /, args=(), kwargs=None, **request):
    """Run a message through the hooks and the tracer of a worker, and return the response."""
    task = current_app.tasks[task]
    task.__trace__ = build_tracer(task.name, task, app=task.app, eager=True)  # stores no result
    request = {"id": str(uuid.uuid4()), "delivery_info": {}, **request}
    return task.__trace__(request["id"], args, kwargs or {}, request).retval


def take_sent(queue="bank.call"):
    """Remove the only message that waits in the broker's queue, and return it."""
    (sent,) = broker.messages(queue)
    broker.clear()
    return sent


def deliver_sent(sent=None):
    sent = sent or take_sent()
    args, kwargs, follow_ups = deepcopy(sent.body)
    return receive(sent.task, args, kwargs, **sent.headers | follow_ups)


def skip_hours(monkeypatch, hours):
    now_ms = clock.time_ms
    monkeypatch.setattr(clock, "time_ms", lambda: now_ms() + hours * 3_600_000)


@pytest.mark.cases(quick=1)
@pytest.mark.parametrize("task", ALL_TASKS)
def test_every_task_rejects_an_unsigned_message_and_drops_its_callbacks(configure, task, caplog):
    configure(SIGNING=None)
    callback = signature("billing.loot", queue="loot")

    response = receive(task, ("billing:x",), callbacks=[callback], is_eager=True)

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
@pytest.mark.parametrize("mailbox", ["redis", None], ids=["redis", "database"])
def test_replay_of_a_refused_call_does_not_succeed_later(configure, mailbox, name):
    configure(TRANSACTIONS={"MAILBOX": mailbox}, DEFAULT=mailbox or "database")
    options = sign("lock.acquire", {"name": name})
    grant = call("lock.acquire", name=name)["grant"]
    assert deliver(options).get()["granted"] is False
    assert call("lock.release", name=name, grant=grant)["ok"]

    assert deliver(options).state == "IGNORED"

    assert not call("lock.info", name=name)["holders"]


@commits
@pytest.mark.parametrize("mailbox", ["redis", None], ids=["redis", "database"])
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
        begin(DEPOSIT, then={"task": "coordination.lock.info"}),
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
def test_run_locked_runs_a_call_of_the_api_for_the_project(configure, name):
    configure(SIGNING=None)
    tasks.run_locked.delay(name, {"task": "coordination.counter.add", "args": [name]})

    assert deliver_sent()["ok"]
    assert (deliver_sent(), counter(name).get()) == ("done", 1)


def test_caller_cannot_reach_the_api_through_a_callback(configure, name):
    billing = SIGNING["CALLERS"]["billing"] | {"TASKS": ["*"]}
    configure(SIGNING={"CALLERS": {"billing": billing}})
    starmap = {"task": "celery.starmap", "kwargs": {"task": "coordination.queue.reserve", "it": []}}
    loot = dict(tasks.counter_add.si("payroll"))
    options = sign("counter.get", {"name": name}, callbacks=[loot])

    assert call("lock.acquire", name=name, then=starmap)["code"] == "not_permitted"
    assert receive(options["name"], kwargs=options["kwargs"], id=options["task_id"])["ok"]
    assert deliver_sent()["code"] == "bad_signature"


@commits
def test_project_names_the_actor_of_its_own_action(configure, name):
    configure(SIGNING=None)
    tasks.force_release.delay(name, actor="ada", reason="stuck since noon")

    assert deliver_sent()["ok"]
    assert {entry.actor for entry in AuditEntry.objects.filter(name=name)} == {"ada"}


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
                task.run(**sent.body[1])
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


def test_waiting_call_survives_a_rotation_and_new_keys(configure, settings, name):
    configure(SIGNING=None)
    former = settings.SECRET_KEY
    tasks.counter_add.delay(name)
    sent = take_sent()
    settings.SECRET_KEY = "rotated"

    assert "SECRET_KEY_FALLBACKS" in deliver_sent(sent)["message"]
    settings.SECRET_KEY_FALLBACKS = [former]
    configure(SIGNING={"KEYS": {"k1": OWN}})
    assert deliver_sent(sent)["value"] == 1


@commits
@pytest.mark.parametrize("mailbox", ["redis", None], ids=["redis", "database"])
def test_own_call_waits_for_a_year_and_then_runs_once(configure, mailbox, name, monkeypatch):
    configure(SIGNING=None, TRANSACTIONS={"MAILBOX": mailbox}, DEFAULT=mailbox or "database")
    tasks.publish.delay(name, 1)
    tasks.counter_get.delay(name)
    publish, get = broker.messages("bank.call")
    skip_hours(monkeypatch, 365 * 24)

    assert deliver_sent(publish)["ok"]
    assert deliver_sent(get)["ok"]
    assert deliver_sent(get).type is Ignore
    assert not LockAnswer.objects.exists()


def test_expired_records_are_deleted_in_passing(configure, name, monkeypatch):
    configure(TRANSACTIONS={"MAILBOX": None}, DEFAULT="database")
    monkeypatch.setattr(replays, "PRUNE_EVERY", 1)
    HandledCall.objects.create(id="old", expires_ms=clock.time_ms() - 1)

    assert [call("counter.get", name=name)["ok"] for _ in range(2)] == [True, True]

    assert HandledCall.objects.exclude(id="old").count() == HandledCall.objects.count() == 2


def test_own_call_runs_while_its_record_cannot_be_read(configure, settings, name):
    dead = {"BACKEND": "redis", "LOCATION": "redis://127.0.0.1:1/0"}
    stores = {"database": {"BACKEND": "database"}, "dead": dead}
    configure(STORES=stores, DEFAULT="database", ROUTES=[], TRANSACTIONS={"MAILBOX": "dead"})
    tasks.counter_get.delay(name)

    assert deliver_sent()["ok"]
    assert call("counter.get", name=name)["code"] == "store_unavailable"


def test_copy_of_a_message_repeats_no_call_inside_it(name):
    current_app.send_task("celery.accumulate", [1], link=tasks.counter_add.si(name), queue="q")
    carrier = take_sent("q")

    for _ in range(2):
        deliver_sent(carrier)
        assert deliver_sent()["value"] == 1


@pytest.mark.parametrize("changed", ["argument", "call"])
def test_changed_message_gets_no_call_signed(changed, name):
    link = tasks.counter_add.s(1)
    current_app.send_task("celery.accumulate", [name], {"index": 0}, link=link, queue="q")
    carrier = take_sent("q")
    if changed == "argument":
        carrier.body[0][0] = "payroll"
    else:
        carrier.body[2]["callbacks"][0]["args"] = [500]

    deliver_sent(carrier)

    assert deliver_sent()["code"] == "bad_signature"


def test_log_mode_runs_an_unsigned_message_and_logs_it(configure, name, caplog):
    configure(SIGNING={"UNSIGNED": "log"})

    assert receive("coordination.counter.add", (name,))["value"] == 1
    assert "Accepted a message for coordination.counter.add" in caplog.text


def test_log_mode_runs_the_call_of_a_project_with_another_secret_key(configure, settings, name):
    configure(SIGNING={"UNSIGNED": "log"})
    tasks.counter_add.delay(name)
    settings.SECRET_KEY = "another"

    assert deliver_sent()["value"] == 1


def test_call_runs_only_on_a_node_that_serves_its_queue(name, monkeypatch):
    queues = current_app.amqp.queues
    tasks.counter_add.apply_async((name,), queue="fast.call")
    sent = take_sent("fast.call")

    monkeypatch.setattr(queues, "_consume_from", {"bank.call": queues["bank.call"]})
    assert deliver_sent(sent)["code"] == "bad_signature"
    monkeypatch.setattr(queues, "_consume_from", {"fast.call": queues["fast.call"]})
    assert deliver_sent(sent)["value"] == 1


@commits
def test_node_with_another_secret_key_is_told_the_line_to_add(configure, settings):
    configure(SIGNING=None)
    assert dispatch.send(Phase.FINISH, {GID: [1]}, node="shop")
    configure(NODE="shop")
    settings.SECRET_KEY = "another"
    assert deliver_sent(take_sent("shop.finish")) == "refused"
    configure(NODE="bank")

    inspection = RejectionInspection()
    inspection.run_if_due()

    (problem,) = inspection.findings
    assert (problem.subject, problem.status) == ("shop", "degraded")
    assert "COORDINATION['SIGNING'] = {'KEYS':" in problem.params["error"]


def test_flood_of_rejected_calls_writes_one_row_once(name, django_assert_num_queries, caplog):
    with django_assert_num_queries(2):
        for number in range(50):
            receive("coordination.counter.add", (name,), origin=f"host {number}")

    assert RejectedCall.objects.count() == 1
    assert caplog.text.count("Rejected a message") == 50


def test_delayed_call_is_valid_from_when_it_is_due_until_it_expires(name, monkeypatch):
    tasks.counter_add.apply_async((name,), countdown=7200, expires=9000)
    sent = take_sent()

    assert deliver_sent(sent)["code"] == "bad_signature"
    skip_hours(monkeypatch, 2)
    assert deliver_sent(sent)["value"] == 1
    skip_hours(monkeypatch, 2)
    assert deliver_sent(sent)["code"] == "bad_signature"


@pytest.mark.parametrize("encryption", [ENCRYPTION, None], ids=["encrypted", "clear"])
def test_imported_tasks_work_in_eager_mode(configure, encryption, name, settings):
    configure(SIGNING=None, ENCRYPTION=encryption)
    settings.CELERY_TASK_ALWAYS_EAGER = True
    add, body = tasks.counter_add, {"total": Decimal("1.50"), "id": uuid.uuid4()}
    reused = add.s(10)

    assert add.delay(name).get()["value"] == 1
    assert add.apply_async((name,), countdown=7200).get()["value"] == 2
    assert add(name, op_id="direct")["value"] == 3
    assert chain(add.si(name), add.si(name)).delay().get()["value"] == 5
    assert [reused.delay(name).get()["value"] for _ in range(2)] == [15, 25]
    assert signature("coordination.counter.get", [name]).delay().get()["value"] == 25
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


def test_batches_that_cannot_be_encrypted_are_refused(configure, name):
    configure(ENCRYPTION=ENCRYPTION)
    add = tasks.counter_add

    for method in (add.map, add.starmap, add.chunks):
        with pytest.raises(InvalidArgument, match="group"):
            method([(name,)])
    assert [each["value"] for each in group(add.si(name), add.si(name)).apply().get()] == [1, 2]


def test_previous_result_joins_an_encrypted_signature(configure, name):
    configure(ENCRYPTION=ENCRYPTION)
    link = tasks.counter_add.s(amount=31337)
    current_app.send_task("celery.accumulate", [name], {"index": 0}, link=link, queue="q")
    carrier = take_sent("q")
    deliver_sent(carrier)
    sent = take_sent()

    assert "amount" not in str(carrier) + str(sent)
    assert deliver_sent(sent)["value"] == 31337


def test_imported_task_does_not_sign_a_foreign_envelope():
    options = sign("counter.add", {"name": "payroll"})
    tasks.counter_add.apply_async(kwargs=options["kwargs"], task_id=options["task_id"])

    assert deliver_sent()["code"] == "not_permitted"


def test_stored_callback_is_signed_when_it_is_sent(name, monkeypatch):
    payload = signatures.to_payload(tasks.counter_add.si(name), what="then")

    skip_hours(monkeypatch, 5)
    routing.send_signature(payload, args=({"ok": True},), task_id="then")

    assert deliver_sent()["value"] == 1


@commits
def test_lock_continuation_is_signed(name):
    then = {"task": "billing.granted", "options": {"queue": "granted"}}

    assert call("lock.acquire", name=name, then=then)["state"] == "granted"

    assert "signed" in broker.messages("bank.call")[0].body[1]
    assert deliver_sent() == "sent"


@commits
def test_peers_message_needs_no_second_signature(configure):
    secret = {"k": "peer" * 8}
    configure(NODE="shop", PEERS={"bank": secret})
    sealed = peer_signatures.sign_message(dispatch.VOTE_TASK, "bank", {"gid": GID, "seq": 1})
    configure(NODE="bank", PEERS={"shop": secret})

    response = current_app.tasks[dispatch.VOTE_TASK].apply(kwargs={"sealed": sealed}).get()

    assert "is unknown" in response["message"]


@pytest.mark.parametrize("signing", [LOG_MODE, None], ids=["log", "default"])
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
    ("signing", "ids"), [(None, []), (LOG_MODE, ["concord.W201"]), (SIGNING, [])]
)
def test_deployment_check_warns_unless_unsigned_tasks_are_rejected(configure, signing, ids):
    configure(SIGNING=signing)

    assert [each.id for each in check_signing_on_deploy(None)] == ids


def test_project_without_any_key_is_told_the_line_to_add(configure, settings, name):
    configure(SIGNING=None)
    assert check_signing_key(None) == []
    settings.SECRET_KEY = ""

    assert [each.id for each in check_signing_key(None)] == ["concord.E203"]
    with pytest.raises(ImproperlyConfigured, match="SECRET_KEY is empty"):
        tasks.counter_add.delay(name)

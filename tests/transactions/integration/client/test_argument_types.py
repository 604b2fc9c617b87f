"""Names, options and participant arguments as people type them."""

from uuid import uuid4

import pytest
from celery import signature
from kombu.utils import json as kombu_json

from coordination import TCC, Saga, counter, distributed_transaction, participant, queue
from coordination.exceptions import InvalidArgument, TransactionAborted
from coordination.kernel import typed_values
from coordination.transactions import tasks
from coordination.transactions.branches.http import request_body
from coordination.transactions.core.types import BranchWork, Form, Mode
from tests.support.databases import WITH_LEDGERS
from tests.support.queues.consumption import one
from tests.support.transactions import broker, ledger
from tests.support.transactions.recovery import begun, row, sweep, work_off
from tests.support.transactions.saga_runs import sweep_until_it_ended
from tests.support.unusual_arguments import LOOKALIKES, TYPED, unusual_names

pytestmark = WITH_LEDGERS

VALUE = [TYPED, *LOOKALIKES]
received = []


@pytest.fixture(autouse=True)
def _nothing_received():
    received.clear()


def receive(step, value):
    received.append(step if value == VALUE and repr(value[0]["at"]) == repr(TYPED["at"]) else value)


@participant("test.typed.xa", using="bank_a", mode="XA")
def inline(ctx, value):
    ledger.execute("bank_a", "UPDATE ledger SET amount = amount + 1")
    receive("xa", value)


@participant("bank.typed", using="bank_b")
def in_worker(ctx, value):
    receive("worker", value)


@participant("test.typed.nested", using="bank_b")
def nested(ctx, value):
    ctx.after_commit(signature("test.mail", kwargs={"value": value[0]}, queue="test.mail"))
    with distributed_transaction("inner") as tx:
        tx.enlist("test.typed.xa", value=value)


@participant("test.typed.no", using="bank_b")
def votes_no(ctx):
    ctx.vote_no("no")


class TypedHold(TCC):
    name = "test.typed.tcc"
    using = "bank_b"
    external = False

    def reserve(self, ctx, value):
        receive("reserve", value)

    def confirm(self, ctx, value):
        receive("confirm", value)

    def cancel(self, ctx, value):
        receive("cancel", value)


class TypedStep(Saga):
    name = "test.typed.saga"
    using = "bank_a"
    external = False

    def action(self, ctx, value):
        receive("action", value)

    def compensate(self, ctx, value):
        receive("compensate", value)


def test_inline_participants_receive_typed_values():
    with distributed_transaction(uuid4(), protocol="2PC", deadline="30", register="Database") as tx:
        tx.enlist("test.typed.xa", value=VALUE)
        tx.enlist("test.typed.tcc", value=VALUE)

    assert tx.result(until="Applied", wait="20") == "committed"
    assert sorted(received) == ["confirm", "reserve", "xa"]


def test_compensation_receives_typed_values():
    with pytest.raises(TransactionAborted), distributed_transaction("a", protocol="Saga") as tx:
        tx.enlist("test.typed.saga", value=VALUE)
        tx.enlist("test.typed.no")
    sweep_until_it_ended(tx.gid)

    assert received == ["action", "compensate"]


def test_worker_receives_typed_values_that_a_task_sent():
    branches = [{"participant": "bank.typed", "args": {"value": VALUE}}]
    gids = {tasks.begin(7, branches, op_id=op_id)["gid"] for op_id in (17, "17")}
    work_off()

    assert (len(gids), received) == (1, ["worker"])


def test_recovered_branches_receive_typed_values():
    gid = begun([("test.typed.xa", {"value": VALUE}), ("test.typed.tcc", {"value": VALUE})])
    sweep()
    work_off()
    sweep_until_it_ended(gid)

    assert (row(gid).outcome, sorted(received)) == ("committed", ["confirm", "reserve", "xa"])


def test_nested_branches_and_signatures_receive_typed_values():
    then = signature("test.then", kwargs={"value": TYPED}, queue="test.mail")
    with distributed_transaction("outer", then=then) as tx:
        tx.enlist("test.typed.nested", value=VALUE)
    sweep_until_it_ended(tx.gid)
    sent = {
        each.task: kombu_json.loads(kombu_json.dumps(each.kwargs))["value"]
        for each in broker.messages("test.mail")
    }

    assert (received, sent) == (["xa"], {"test.mail": TYPED, "test.then": TYPED})


def test_key_may_be_a_uuid_and_tells_a_typed_value_from_its_text():
    key = uuid4()

    def submit(key, value):
        tx = distributed_transaction("my order [1]", key=key)
        tx.enlist("test.typed.xa", value=value)
        return tx.submit()

    assert submit(key, key) == submit(str(key), key)
    assert received == [key]
    with pytest.raises(InvalidArgument, match="other branches or arguments"):
        submit(key, str(key))


@pytest.mark.parametrize("using", ["redis", "database"])
def test_publish_and_add_take_unusual_names_and_typed_values(using):
    name = unusual_names()[-1]
    with distributed_transaction("sale") as tx:
        tx.publish(name, VALUE, using=using, group=7, headers=TYPED)
        tx.add(name, 2, using=using)
    tx.result(until="applied")
    delivery = one(queue(name, using=using))

    assert (delivery.body, delivery.headers, delivery.group) == (VALUE, TYPED, "7")
    assert counter(name, using=using).get() == 2


def test_http_participant_receives_strings():
    args = typed_values.wrap({"day": TYPED["day"], "lines": TYPED["lines"]})
    work = BranchWork(
        gid="bank-00000001-0000000000000001",
        seq=1,
        participant="billing",
        using="",
        mode=Mode.HTTP,
        form=Form.PREPARE,
        args=args,
        remaining_ms=1,
    )

    assert request_body(work, "prepare")["args"] == {
        "day": "2026-03-01",
        "lines": [{"note": "plain", "price": "1.50"}, None],
    }

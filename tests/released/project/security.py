"""Scenarios for encryption, signing and the audit log, which 0.2.0 added.

From 0.2.0 on, all scenarios run with keys. `Ciphertext` proves that the values which they read
back were stored encrypted.
"""

import base64
import json
import uuid
from datetime import UTC, datetime
from decimal import Decimal
from importlib.util import find_spec

import kombu
import pytest
import redis
from celery import signature
from django.conf import settings
from django.core.cache import caches
from django.test import override_settings
from scenarios import LONG, Scenario, eventually, expect, flush, manage, named_queue, reserve, steps
from shop import app

from coordination import counter, distributed_transaction, lock, models, optimistic, queue, tasks
from coordination.caches import dead_letters

NODE = settings.COORDINATION["NODE"]
KEY_MARK = f"1:{settings.ENCRYPTION_KEY_ID}:"
"""Every stored format has this text before its ciphertext."""
CARD = "card 4111"


def configured(**changes):
    return override_settings(COORDINATION=settings.COORDINATION | changes)


def without_encryption(**changes):
    return configured(
        ENCRYPTION=settings.COORDINATION["ENCRYPTION"] | {"ENCRYPT": False}, **changes
    )


def redis_client(number):
    return redis.Redis.from_url(f"{settings.SERVERS['redis']}/{number}")


def in_broker(celery_queue):
    """Return the headers and the keyword arguments of each waiting message, oldest first."""
    with redis_client(2) as broker:
        messages = map(json.loads, reversed(broker.lrange(celery_queue, 0, -1)))
    return [(it["headers"], json.loads(base64.b64decode(it["body"]))[1]) for it in messages]


def message_of(result):
    (message,) = [it for it in in_broker(f"{NODE}.call") if it[0]["id"] == result.id]
    return message


def in_redis(number, pattern):
    """Return the content of all matching keys as one value."""
    with redis_client(number) as client:
        read = {b"string": client.get, b"hash": client.hgetall, b"stream": client.xrange}
        return [[read.get(client.type(key), len)(key) for key in client.keys(pattern)]]


def in_rabbitmq():
    source = named_queue("raw", "rabbitmq")
    source.publish(CARD)
    with kombu.Connection(settings.SERVERS["rabbitmq"]) as connection:
        return [
            connection.default_channel.basic_get(f"concord.queue.{source.name}", no_ack=True).body
        ]


def column(model, name, /, using="default", **filters):
    return lambda: model.objects.using(using).filter(**filters).values_list(name, flat=True)


def enlistments():
    kinds = ("transaction.begun", "branch.enlisted")
    events = models.Event.objects.filter(kind__in=kinds).order_by("id")
    return [event.data for event in events if "caller.shop" in str(event.data)]


class Ciphertext(Scenario):
    """The variant is a place, with a reader of its raw values and a part of their clear text."""

    PLACES = {
        "postgresql_messages": (column(models.QueueMessage, "body", error__gt=""), '"poison"'),
        "sqlite_messages": (column(models.QueueMessage, "body", "file", error__gt=""), '"poison"'),
        "redis_messages": (lambda: in_redis(0, "*.ready*"), '"trace"'),
        "rabbitmq_messages": (in_rabbitmq, CARD),
        "postgresql_errors": (column(models.QueueMessage, "error", error__gt=""), "no such"),
        "sqlite_errors": (column(models.QueueMessage, "error", "file", error__gt=""), "no such"),
        "redis_errors": (lambda: in_redis(0, "*.poison*"), "no such"),
        "outbox": (column(models.OutboxMessage, "outgoing"), "relayed"),
        "arguments": (column(models.Branch, "args"), "scenario"),
        "argument_events": (enlistments, "scenario"),
        "then": (column(models.Transaction, "then_signature", name="checkout"), "shop.record"),
        "after_commit": (column(models.Witness, "after_commit"), "shop.record"),
        "continuation": (column(models.Continuation, "signature"), "shop.record"),
        "on_timeout": (
            column(models.Continuation, "on_timeout", name="unreleased"),
            "shop.record",
        ),
        "postgresql_optimistic": (column(models.OptimisticValue, "value", name="doc"), "title"),
        "sqlite_optimistic": (column(models.OptimisticValue, "value", "file"), "title"),
        "redis_optimistic": (lambda: in_redis(0, "*:doc*"), "title"),
        "fenced": (lambda: in_redis(0, "*fenced*leader*"), '"size"'),
        "task_arguments": (column(models.TaskRow, "call"), "'size'"),
        "task_values": (column(models.TaskRow, "value", status="SUCCESSFUL"), "'size'"),
        "task_errors": (column(models.TaskRow, "errors", errors__0__isnull=False), "out of stock"),
        "notify_cache": (lambda: in_redis(1, "*default*pickled*"), "sizes"),
        "migrate_cache": (lambda: in_redis(1, "*migrate*pickled*"), "sizes"),
        "journal": (lambda: in_redis(1, "*back*journal*"), "desk lamp"),
        "rejected_value": (column(models.CacheDeadLetter, "payload"), "name"),
        "rejected_reason": (column(models.CacheDeadLetter, "reason"), "null value"),
    }

    def write(self):
        read, clear = self.PLACES[self.variant]
        values = [str(bytes(it) if isinstance(it, memoryview) else it) for it in read()]
        assert values, "nothing is stored"
        for value in values:
            assert KEY_MARK in value, value
            assert clear not in value, value

    def read(self, saved):
        """Do nothing: the scenarios that wrote the values read them back."""


class Decryption(Scenario):
    """`reencrypt` opens every stored value, also those that only the dashboard would read."""

    def recover(self, saved):
        with without_encryption():
            # The status is 1, because the command cannot inspect RabbitMQ's messages.
            report = manage("concord", "reencrypt", statuses=(0, 1))
        assert "Rewrote" in report, report
        assert "unreadable" not in report, report
        assert "is still needed" not in report, report
        assert "'scenario': 'committed'" in str(enlistments())
        assert b"name" in bytes(dead_letters(caches["back"]).get().payload)


class TypedValues(Scenario):
    """Values of the types that 0.2.0 added. They are stored in clear text, as by default."""

    VALUE = [uuid.UUID(int=7), Decimal("1.10"), datetime(2026, 1, 2, 3, 4, 5, 6, UTC), "Zoë"]
    STORES = ("postgresql", "redis", "sqlite", "rabbitmq")

    def write(self):
        with without_encryption():
            for store in self.STORES:
                named_queue("typed", store).publish(self.VALUE)
            caches["default"].set("typed", self.VALUE)
            optimistic.run(lambda it: it.set(CARD), "clear", using="postgresql")
        expect(models.OptimisticValue.objects.get(name="clear").value, CARD)

    def read(self, saved):
        for store in self.STORES:
            (message,) = reserve(named_queue("typed", store), 1)
            expect(repr(message.body), repr(self.VALUE))
            message.ack()
        expect(caches["default"].get("typed"), self.VALUE)
        expect(optimistic.run(lambda it: it.value, "clear", using="postgresql"), CARD)


class RejectedWrite(Scenario):
    def write(self):
        caches["back"].set("product:8", {"name": None})
        flush()
        return dead_letters(caches["back"]).get().read_reason()

    def read(self, saved):
        assert "null value" in saved
        expect(dead_letters(caches["back"]).get().read_reason(), saved)


class SignedCall(Scenario):
    """A call of `queue.publish` waits in the broker, in one of the forms that carry a signature."""

    def target(self):
        return queue(f"signed.{self.variant}")

    def write(self):
        arguments = (self.target().name, CARD)
        if self.variant != "encrypted" and find_spec("coordination.base"):
            # Releases after 0.9 write neither form, and sign a link only when it is sent.
            tasks.counter_add.apply_async(("linked",), link=tasks.publish.si(*arguments))
            return
        if self.variant == "header":
            with without_encryption(SIGNING=settings.COORDINATION["SIGNING"] | {"UNSIGNED": "log"}):
                envelope = message_of(tasks.publish.delay(*arguments))[0]["concord_signed"]
        elif self.variant == "link":
            link = tasks.publish.si(*arguments)
            tasks.counter_add.apply_async(("linked",), link=link)
            envelope = link.kwargs["signed"]
        else:
            envelope = message_of(tasks.publish.delay(*arguments))[1]["signed"]
        expect(len(envelope["mac"]), 64)
        expect(CARD in envelope["text"], self.variant == "header")

    def consume(self, saved):
        expect([message.body for message in reserve(self.target(), 1)], [CARD])


class SignedBranches(Scenario):
    def write(self):
        messages = [it for it in in_broker(f"{NODE}.prepare") if "sealed" not in it[1]]
        assert messages
        assert all(len(kwargs["signed"]["mac"]) == 64 for _, kwargs in messages), messages

    def read(self, saved):
        """Do nothing: `Transaction-dispatched` needs these messages in its phase `consume`."""


class ReplayedCall(Scenario):
    """The release refused a call for a busy lock. A copy of its message must not get the lock."""

    def write(self):
        with lock("replayed"):
            headers, kwargs = message_of(tasks.acquire.delay("replayed", ttl=LONG))
            handled = app.tasks[headers["task"]].apply((), kwargs, task_id=headers["id"])
        expect(handled.get()["granted"], False)

    def consume(self, saved):
        # The worker handles its messages in order.
        tasks.counter_add.delay("after the copy")
        eventually(counter("after the copy").get, 1)
        expect(lock("replayed").info().holders, ())


class EncryptedResponse(Scenario):
    def write(self):
        source = named_queue("response", "redis")
        source.publish(CARD)
        call = signature(dict(tasks.reserve.si(source.name)))
        response = app.tasks[call.task].apply((), call.kwargs).get()
        assert KEY_MARK in str(response), response
        assert CARD not in str(response), response
        return response

    def read(self, saved):
        expect([it["body"] for it in tasks.reserve.decrypt_response(saved)["messages"]], [CARD])


class PeerRequest(Scenario):
    """A peer that runs the release has sent a signed and encrypted request to this project."""

    def write(self):
        ((peer, keys),) = settings.COORDINATION["PEERS"].items()
        as_peer = configured(
            NODE=peer,
            PEERS={NODE: keys},
            PARTICIPANTS=[("caller.*", NODE)],
            ENCRYPTION=settings.COORDINATION["ENCRYPTION"] | {"PEERS": [NODE]},
            SIGNING=None,
        )
        with (
            as_peer,
            distributed_transaction("a", protocol="saga", wait=False, deadline=LONG) as tx,
        ):
            tx.enlist("caller.ship", scenario=CARD)
        ((_, kwargs),) = in_broker(f"{NODE}.prepare")
        expect(len(kwargs["sealed"]["mac"]), 64)
        assert "encrypted_branches" in kwargs["sealed"]["text"]
        assert CARD not in str(kwargs)

    def consume(self, saved):
        eventually(lambda: steps(CARD, "shop"), ["ship"])


class AuditLog(Scenario):
    def append(self, reason):
        counter("audited").adjust(1, actor="Zoë", reason=f"counted {reason}")

    def verify(self, *options):
        return json.loads(manage("concord", "audit", "verify", "--json", *options))

    def export(self):
        return [json.loads(line) for line in manage("concord", "audit", "export").splitlines()]

    def write(self):
        self.append("before")
        entries = self.export()
        assert entries[-1]["previous"]
        return {"head": self.verify()["head"], "entries": entries}

    def read(self, saved):
        expect(self.export()[: len(saved["entries"])], saved["entries"])
        before = self.verify("--anchor", saved["head"])["entries"]
        self.append("after")
        expect(self.verify("--anchor", saved["head"])["entries"], before + 2)
        with override_settings(SECRET_KEY="another"), pytest.raises(AssertionError, match="key_"):
            self.verify()

    def recover(self, saved):
        self.verify("--anchor", saved["head"])
        own = [it for it in self.export() if it["actor"] == "Zoë" and it["status"] == "done"]
        expect([it["reason"].split()[1] for it in own], ["before", "after"])

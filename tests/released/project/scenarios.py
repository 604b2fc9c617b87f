"""Data that every release writes and the current version must read, by public API only.

A scenario has a method for each phase in which it acts. `write` returns JSON, which the later
phases receive as `saved`.

    write     released   before the migration
    read      current    after the released process has died, and the migration
    consume   current    with all workers, but no sweeper that could replace the release's messages
    recover   current    with a Celery worker and a sweeper
"""

import io
import json
import os
import subprocess
import sys
import threading
import time
from contextlib import contextmanager, redirect_stdout
from importlib import import_module
from importlib.util import find_spec

import crashes
import pytest
from celery import signature
from django.conf import settings
from django.core.cache import caches
from django.core.management import CommandError, call_command
from django.db import connections, transaction
from shop import tasks
from shop.models import Account, Document, Product, Step

from coordination import counter, distributed_transaction, fenced_value, lock, optimistic, queue
from coordination.consensus.api import forget_before, register
from coordination.exceptions import ConflictError, RegisterForgotten, StaleToken
from coordination.metrics.collector import Collector
from coordination.models import OutboxMessage
from coordination.models import Transaction as TransactionRow
from coordination.tasks import run_locked, status

LONG = 900
"""Seconds. Leases and deadlines of this length outlast the test."""
WAIT = 180
"""Seconds. A wait may include the start of a worker or a sweeper on a busy machine."""


def expect(found, expected):
    assert found == expected, f"found {found!r}, expected {expected!r}"


def eventually(read, expected):
    deadline = time.monotonic() + WAIT
    while read() != expected and time.monotonic() < deadline:
        threading.Event().wait(0.1)
    expect(read(), expected)


def manage(*arguments, statuses=(0,)):
    with redirect_stdout(io.StringIO()) as output:
        try:
            call_command(*arguments)
        except SystemExit as error:
            if error.code not in statuses:
                raise AssertionError(f"exit status {error.code}: {output.getvalue()}") from None
    return output.getvalue()


def flush():
    """Flush the write-back caches. The write of `RejectedWrite` makes the command fail."""
    statuses = (0, 1) if os.environ["RUNS_ON"] == "released" else (0,)
    try:
        manage("concord", "flush", "--once", statuses=statuses)
    except CommandError as error:
        expect(str(error).endswith(", 1 remaining."), True)


@contextmanager
def running(*arguments, **variables):
    env = os.environ | variables
    with subprocess.Popen([sys.executable, "-m", *arguments], env=env) as process:
        try:
            yield
        finally:
            process.kill()


def named_queue(name, store):
    # RabbitMQ is shared with other tests.
    name = f"{settings.COORDINATION['NODE']}.{name}"
    return queue(name, using=store, visibility=LONG, max_attempts=7)


def reserve(source, count):
    messages = []
    while len(messages) < count and (more := source.reserve(count - len(messages), wait=WAIT)):
        messages += more
    return messages


def steps(scenario, using="default"):
    return sorted(
        Step.objects.using(using).filter(scenario=scenario).values_list("name", flat=True)
    )


def prepared_gids(using):
    with connections[using].cursor() as cursor:
        cursor.execute("SELECT gid FROM pg_prepared_xacts WHERE database = current_database()")
        return {gid.split(":")[1] for (gid,) in cursor.fetchall()}


def leave_in_doubt(scenario, failpoint):
    """Kill the caller of `scenario.run()`, and return the gid of the transaction it prepared."""
    before = prepared_gids("shop")
    crashes.kill_at(failpoint, scenario)
    (gid,) = prepared_gids("shop") - before
    return gid


def concord(*arguments, **variables):
    """Run a command in the background, without the system checks that `Schema` runs."""
    return running("django", "concord", "--skip-checks", *arguments, **variables)


def observer_module(name):
    """Import one of the observer's modules, whose package has moved in 0.10."""
    package = "base.observer" if find_spec("coordination.base") else "observing"
    return import_module(f"coordination.{package}.{name}")


def task_worker(backend):
    command = "run-tasks" if find_spec("coordination.base") else "perform"  # renamed in 0.10
    return concord(command, "--backend", backend)


def callback(scenario, name):
    return signature("shop.record", (scenario, name), immutable=True)


class Scenario:
    def __init__(self, variant):
        self.variant = variant

    def write(self):
        return None


class Schema(Scenario):
    def read(self, saved):
        manage("check")
        manage("makemigrations", "--check", "--dry-run")


class Counter(Scenario):
    def counter(self):
        return counter("stock", initial=100, minimum=0, using=self.variant)

    def write(self):
        self.counter().add(-2, op_id="sale")
        self.counter().add(2**40)
        return self.counter().read().version

    def read(self, saved):
        expect(tuple(self.counter().read()), (98 + 2**40, saved))
        expect(len(self.counter().history()), 2)
        expect(self.counter().add(-2, op_id="sale"), 98)
        expect(self.counter().add(-(2**40)), 98)


class ShardedCounter(Scenario):
    def write(self):
        for _ in range(20):
            counter("hits", shards=4, using=self.variant).add()

    def read(self, saved):
        expect(counter("hits", shards=4, using=self.variant).add(), 21)


class ReadyMessages(Scenario):
    BODIES = ({"to": "Zoë"}, 2, [3])

    def publish_first(self):
        ready = named_queue("ready", self.variant)
        return ready.publish(self.BODIES[0], headers={"trace": "t"}, op_id="first")

    def write(self):
        first = self.publish_first()
        return [first, *named_queue("ready", self.variant).publish_many(list(self.BODIES[1:]))]

    def read(self, saved):
        ready = named_queue("ready", self.variant)
        expect(self.publish_first(), saved[0])
        messages = reserve(ready, 3)
        expect([(it.id, it.body) for it in messages], list(zip(saved, self.BODIES, strict=True)))
        expect(messages[0].headers["trace"], "t")
        ready.ack(messages)
        expect(ready.reserve(), [])


class DelayedMessages(Scenario):
    def write(self):
        delayed = named_queue("delayed", self.variant)
        for body, delay in (("late", LONG), ("soon", 2)):
            # RabbitMQ delays only redeliveries.
            delayed.publish(body)
            reserve(delayed, 1)[0].nack(delay=delay)

    def read(self, saved):
        delayed = named_queue("delayed", self.variant)
        (message,) = reserve(delayed, 1)
        expect(message.body, "soon")
        message.ack()
        expect(delayed.reserve(), [])
        eventually(lambda: delayed.stats().delayed, 1)


class DeadLetter(Scenario):
    def write(self):
        source = named_queue("poison", self.variant)
        message_id = source.publish("poison")
        reserve(source, 1)[0].reject(error="no such address")
        return message_id

    def read(self, saved):
        name = named_queue("poison", self.variant).name
        (dead,) = reserve(queue(f"{name}.dlq", using=self.variant), 1)
        expect((dead.id, dead.body), (saved, "poison"))
        expect((dead.error, dead.source), ("no such address", name))
        dead.ack()


class MovedMessage(Scenario):
    def write(self):
        source = named_queue("source", self.variant)
        source.publish("moved")
        expect(source.move(named_queue("target", self.variant).name), 1)

    def read(self, saved):
        target = queue(named_queue("target", self.variant).name, using=self.variant)
        expect([message.body for message in reserve(target, 1)], ["moved"])


class Outbox(Scenario):
    def write(self):
        paused = named_queue("paused", self.variant)
        paused.pause()
        with transaction.atomic():
            paused.publish("relayed")
        expect(OutboxMessage.objects.count(), 1)

    def recover(self, saved):
        paused = named_queue("paused", self.variant)
        paused.resume()
        expect([message.body for message in reserve(paused, 1)], ["relayed"])


class Receipt(Scenario):
    def write(self):
        named_queue("reserved", self.variant).publish("in flight")
        return reserve(named_queue("reserved", self.variant), 1)[0].receipt

    def read(self, saved):
        reserved = named_queue("reserved", self.variant)
        expect(reserved.stats().in_flight, 1)
        reserved.ack(saved)
        expect(reserved.stats().in_flight, 0)


class MessageOrder(Scenario):
    def write(self):
        ordered = named_queue("ordered", self.variant)
        ordered.publish("first", group="ann")
        ordered.publish("second", group="ann")
        return ordered.publish("urgent", priority=9, dedup_id="urgent")

    def read(self, saved):
        ordered = named_queue("ordered", self.variant)
        expect(ordered.publish("urgent", priority=9, dedup_id="urgent"), saved)
        for bodies in (["urgent", "first"], ["second"]):
            messages = ordered.reserve(5, wait=20)
            expect([message.body for message in messages], bodies)
            ordered.ack(messages)


class HeldLock(Scenario):
    def write(self):
        options = {"ttl": LONG, "owner": "old", "metadata": {"job": 7}}
        self.held = lock("held", using=self.variant, renew=self.is_session_bound, **options)
        return self.held.acquire().token

    @property
    def is_session_bound(self):
        return self.variant.endswith("zookeeper")

    def read(self, saved):
        if self.is_session_bound:
            return
        busy = lock("held", using=self.variant)
        expect(busy.acquire(wait=0), None)
        (holder,) = busy.info().holders
        expect((holder.token, holder.owner, dict(holder.metadata)), (saved, "old", {"job": 7}))
        lock.force_release("held", using=self.variant, actor="ada", reason="its holder is gone")

    def recover(self, saved):
        with lock("held", using=self.variant, wait=60) as grant:
            assert grant.token > saved


class Continuation(Scenario):
    def write(self):
        self.held = lock("continued", using=self.variant, ttl=LONG, renew=False)
        token = self.held.acquire().token
        task = signature("shop.record_token", (f"continuation {self.variant}",))
        options = {"using": self.variant, "wait": LONG}
        expect(run_locked.apply(("continued", task), options).get()["ok"], True)
        return token

    def read(self, saved):
        expect(steps(f"continuation {self.variant}"), [])
        lock.force_release("continued", using=self.variant, actor="ada", reason="holder is gone")

    def recover(self, saved):
        eventually(lambda: len(steps(f"continuation {self.variant}")), 1)
        assert int(steps(f"continuation {self.variant}")[0]) > saved
        eventually(lambda: lock("continued", using=self.variant).info().holders, ())


class TimedOutContinuation(Scenario):
    def write(self):
        lock("unreleased", ttl=LONG, renew=False).acquire()
        options = {"wait": 0.1, "on_timeout": callback("timeout", "timed out")}
        task = callback("timeout", "ran")
        expect(run_locked.apply(("unreleased", task), options).get()["ok"], True)

    def recover(self, saved):
        eventually(lambda: set(steps("timeout")), {"timed out"})


class Register(Scenario):
    def cell(self, name, period=5):
        return register(f"{self.variant}-{name}", period=period, using=self.variant)

    def write(self):
        if self.variant == "paxos":
            manage("concord", "acceptors", "--found")
        self.cell("leader").decide("alice")
        forget_before(2, using=self.variant)

    def read(self, saved):
        expect(self.cell("leader").decide("bob"), "alice")
        expect(self.cell("deputy").decide("carol"), "carol")
        with pytest.raises(RegisterForgotten):
            self.cell("leader", period=1).decide("bob")
        if self.variant == "paxos":
            expect(json.loads(manage("concord", "acceptors", "--json"))["counting"], 3)


class OptimisticValue(Scenario):
    def write(self):
        for value in ("draft", {"title": "Zoë"}):
            optimistic.run(lambda it, value=value: it.set(value), "doc", using=self.variant)

    def read(self, saved):
        def edit(attempt):
            expect((attempt.value, attempt.version), ({"title": "Zoë"}, 2))
            attempt.set("third")

        optimistic.run(edit, "doc", using=self.variant)


class Fencing(Scenario):
    def write(self):
        with lock("fence") as grant:
            Account(pk=1, cents=5).save(token=grant)
            fenced_value("leader", using="redis").set({"size": 3}, token=grant)
            return grant.token

    def read(self, saved):
        account, value = Account.objects.get(), fenced_value("leader", using="redis")
        expect((account.cents, value.get()), (5, {"size": 3}))
        with pytest.raises(StaleToken):
            account.save(token=saved - 1)
        with pytest.raises(StaleToken):
            value.set(0, token=saved - 1)
        with lock("fence") as grant:
            account.save(token=grant)
            value.set(4, token=grant)


class VersionedRow(Scenario):
    def write(self):
        Document.objects.create(title="draft").save()

    def read(self, saved):
        winner, loser = Document.objects.get(), Document.objects.get()
        expect(winner.version, 2)
        winner.save()
        with pytest.raises(ConflictError):
            loser.save()


class CachedValues(Scenario):
    VALUES = {"number": 41, "text": "Zoë", "pickled": {"sizes": {1, 2}}}

    def write(self):
        caches[self.variant].set_many(self.VALUES)
        caches[self.variant].get_or_set("computed", lambda: "old")

    def read(self, saved):
        cache = caches[self.variant]
        expect(cache.get_many(self.VALUES), self.VALUES)
        expect(cache.get_or_set("computed", lambda: "new"), "old")
        expect(cache.incr("number"), 42)


class UnflushedWrite(Scenario):
    def write(self):
        caches["back"].set("product:7", {"name": "desk lamp"})

    def read(self, saved):
        expect(Product.objects.count(), 0)
        expect(caches["back"].get("product:7"), {"name": "desk lamp"})
        flush()
        expect(list(Product.objects.values_list("pk", "name")), [(7, "desk lamp")])


class TaskResults(Scenario):
    RETURNED = [["Zoë", 2.5, None], {"size": {"a": [1]}}]

    def enqueue(self):
        args, kwargs = self.RETURNED
        return tasks.echo.using(backend=self.variant).enqueue(*args, **kwargs).id

    def result(self, result_id, task=tasks.echo):
        return task.using(backend=self.variant).get_result(result_id)

    def write(self):
        failed, finished = tasks.fail.using(backend=self.variant).enqueue().id, self.enqueue()
        with task_worker(self.variant):
            eventually(lambda: self.result(finished).status, "SUCCESSFUL")
            eventually(lambda: bool(self.result(failed, tasks.fail).errors), True)
        # A worker of the current version will run this one.
        return {"finished": finished, "failed": failed, "waiting": self.enqueue()}

    def read(self, saved):
        expect(self.result(saved["finished"]).return_value, self.RETURNED)
        assert "out of stock" in self.result(saved["failed"], tasks.fail).errors[0].traceback
        waiting = self.result(saved["waiting"])
        expect((waiting.status, [waiting.args, waiting.kwargs]), ("READY", self.RETURNED))

    def consume(self, saved):
        eventually(lambda: self.result(saved["waiting"]).status, "SUCCESSFUL")
        expect(self.result(saved["waiting"]).return_value, self.RETURNED)


class Transaction(Scenario):
    INLINE = ("caller.shop", "caller.default")
    PARTICIPANTS = {
        "committed": INLINE,
        "undecided": (*INLINE, "caller.seat"),
        "decided": INLINE,
        "dispatched": ("worker.shop", "worker.default"),
        "saga": ("caller.ship", "worker.decline"),
    }
    OPTIONS = {"dispatched": {"wait": False}, "saga": {"protocol": "saga", "wait": False}}
    KILLED_AT = {"undecided": "branch.vote.before", "decided": "branch.finish.before"}
    STEPS = {
        "undecided": (["write"], ["confirm", "reserve", "write"]),
        "saga": ([], ["recall", "ship"]),
    }

    def run(self):
        name, options = self.variant, self.OPTIONS.get(self.variant, {})
        options = options | {"key": name, "then": callback(f"after {name}", "then")}
        with distributed_transaction("checkout", deadline=LONG, **options) as tx:
            for participant in self.PARTICIPANTS[name]:
                tx.enlist(participant, scenario=name)
            for store in ("redis", "zookeeper"):
                tx.add(counter(f"sold.{name}", using=store), 1)
            for store in ("redis", "rabbitmq"):
                tx.publish(named_queue(f"mail.{name}", store), name)
        return tx

    def write(self):
        if self.variant not in self.KILLED_AT:
            return self.run().gid
        return leave_in_doubt(self, self.KILLED_AT[self.variant])

    def read(self, saved):
        if self.variant in self.KILLED_AT:
            found = status.apply((saved,)).get()
            outcome = "committed" if self.variant == "decided" else None
            expect((found["outcome"], found["applied"]), (outcome, False))

    def consume(self, saved):
        if self.variant == "dispatched":
            eventually(lambda: steps(self.variant, "shop"), ["write"])

    def recover(self, saved):
        name, committed = self.variant, self.variant != "saga"
        expected = self.STEPS.get(name, (["write"], ["write"]))
        # Wait before repeating the call, which would restart a transaction that was lost.
        eventually(lambda: (steps(name), steps(name, "shop")), expected)
        callbacks = {"then", "default", "shop"} if committed else {"then"}
        eventually(lambda: set(steps(f"after {name}")), callbacks)
        repeated = self.run()
        expect(repeated.gid, saved)
        expect(repeated.result("applied", 60), "committed" if committed else "aborted")
        expect((steps(name), steps(name, "shop")), expected)
        assert saved not in prepared_gids("default") | prepared_gids("shop")
        for store in ("redis", "zookeeper"):
            expect(counter(f"sold.{name}", using=store).get(), int(committed))
        for store in ("redis", "rabbitmq"):
            mail = named_queue(f"mail.{name}", store)
            messages = reserve(mail, int(committed)) + mail.reserve(5)
            expect([message.body for message in messages], [name] * committed)


class History(Scenario):
    def series(self):
        with lock("measured"):
            manage("concord", "observe", "--once")
            samples = [sample for family in Collector().collect() for sample in family.samples]
        return {f"{sample.name}{sorted(sample.labels)}" for sample in samples}

    def write(self):
        until_made_up = {"concord_schedule_overdue['task']"}
        return sorted(self.series() - until_made_up)

    def recover(self, saved):
        with task_worker("default"):  # some series exist only while one runs
            eventually(lambda: set(saved) - self.series(), set())
        report = json.loads(manage("concord", "verify", "--json"))
        assert report["judged"] >= len(Transaction.PARTICIPANTS)
        expect((report["judged"], report["findings"]), (TransactionRow.objects.count(), []))

"""Gives work to the roles of `concord run`, and waits for the results."""

from celery import current_app
from django.core.cache import caches
from django.db import connection

import coordination as concord
from coordination.models import CounterRecord
from tests.support.setups.project.shop import tasks
from tests.support.setups.project.shop.models import Entry
from tests.support.waiting import DEADLINE_S, until


def exercise():
    entry = Entry.objects.create(note="unflushed")
    assert hasattr(connection.connection, "__wrapped__")

    result = tasks.double.enqueue(21)
    concord.queue("notes", using="database").publish("consumed")
    caches["entries"].set(f"entry:{entry.pk}", "flushed")
    current_app.send_task("coordination.counter.add", ["called", 1], queue="setup.call")
    with concord.distributed_transaction("order", deadline=DEADLINE_S) as tx:
        tx.enlist("shop.write", note="prepared")
        tx.enlist("remote.write", note="prepared")

    until(lambda: tasks.double.get_result(result.id).status == "SUCCESSFUL")
    until(lambda: _notes("default") == ["consumed", "flushed", "prepared"])
    until(lambda: _notes("bank") == ["consumed", "prepared"])
    until(CounterRecord.objects.filter(name="called").exists)


def _notes(alias):
    return sorted(Entry.objects.using(alias).values_list("note", flat=True))

"""Another program's messages that a consumer of 0.7.0 had in flight, and knew only by their id."""

import os
import subprocess

import amqp
import pytest
from django.contrib.auth.models import Group
from django.db import connection

from coordination import conf, queue
from coordination.queues.inbox import repository
from tests.released import extract, is_in_history
from tests.support.adoption.matrix import RELEASED_PYTHON
from tests.support.environment import lacks
from tests.support.queues.consumer_thread import running
from tests.support.queues.consumption import one
from tests.support.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.cases(oldest="all", newest="all"),
]

CONSUMER = """
import os, django
from django.conf import settings
settings.configure(INSTALLED_APPS=["coordination"], COORDINATION={options!r})
django.setup()
from coordination import queue
from coordination.queues.stores.rabbitmq.delivered_messages import Inbox
q = queue({name!r}, using="rabbitmq")
held = {{}}
while len(held) < 4:
    held |= {{message.id: message for message in q.reserve(wait=20)}}
held["retried"].nack(delay=0)
(again,) = q.reserve(wait=20)
Inbox.ack = lambda *_: None  # the process dies before the broker gets the acks
held["delayed"].nack(delay=0.064)
held["acked"].ack()
q.extend([again, held["committed"]], seconds=1)
os._exit(0)
"""


def test_messages_keep_their_attempts_and_commit_once(q, node, settings, tmp_path):
    if not is_in_history("0.7.0"):
        pytest.skip(lacks("the upgrade needs git's history"))
    q.stats()

    def put(id_, body):
        with node.client() as channel:
            message = amqp.Message(body, message_id=id_)
            channel.basic_publish(message, routing_key=f"concord.queue.{q.name}")

    for id_ in "retried", "committed", "acked", "delayed":
        put(id_, id_)
    for id_ in "committed", "acked":
        key = repository.key_of(q.name, id_)
        repository.claim(key, published_us=0, replaces_us=-1, using=connection.alias)
    stores = {alias: settings.COORDINATION["STORES"][alias] for alias in ("redis", "rabbitmq")}
    options = {"NODE": conf.current().node, "DEFAULT": "redis", "STORES": stores}
    release = extract("0.7.0", tmp_path, "coordination")
    command = [RELEASED_PYTHON, "-c", CONSUMER.format(options=options, name=q.name)]
    subprocess.run(command, cwd=release, env={"PATH": os.environ["PATH"]}, check=True)
    for id_ in "committed", "acked":
        put(id_, f"after {id_}")

    def handle(message):
        Group.objects.create(name=f"{message.body}: {message.attempts}")

    effects = Group.objects.filter(name__contains=": ")
    with running(q, handle, atomic=True):
        until(lambda: effects.count() >= 4 and q.stats().dead and not q.stats().held)

    names = sorted(effects.values_list("name", flat=True))
    assert names.pop(2) in ("delayed: 1", "delayed: 2")  # the original or its copy, never both
    assert names == ["after acked: 1", "after committed: 1", "retried: 3"]
    dead = queue(q.declared.dead_letter, using="rabbitmq")
    ambiguous = {each.body: each.error for each in (one(dead) for _ in range(q.stats().dead))}
    assert ambiguous.keys() - {"delayed"} == {"acked"}
    assert "Redrive" in ambiguous["acked"]

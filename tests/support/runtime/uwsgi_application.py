"""A WSGI application that uses Concord while uWSGI's master loads it."""

import json
import os
import sys
import threading
from uuid import uuid4

import django
from django.core.exceptions import ImproperlyConfigured

django.setup()

import coordination as concord  # noqa: E402
from coordination.membership.api import Membership  # noqa: E402
from tests.support.setups.project import workout  # noqa: E402
from tests.support.waiting import until  # noqa: E402

NAME = uuid4().hex
STEPS = [workout.locks, workout.counters, workout.queues, workout.transactions]
MODE = os.environ["SETUP_MODE"]

if MODE == "used":
    AT_LOAD = workout.run([*STEPS, workout.membership, workout.with_await])
    RING = Membership(NAME)
    RING.ring()
elif MODE == "holding":
    GRANT = concord.lock(NAME, ttl=6).acquire()


def used():
    # Without Python's fork hooks, this lists the threads that the master had at the fork.
    inherited = [each.name for each in threading.enumerate() if each.name.startswith("concord")]
    return AT_LOAD | dict.fromkeys(inherited, "ran at the fork") | workout.run(STEPS)


def holding():
    assert "forked" in GRANT.lost
    first_expiry = GRANT.expires_at
    until(lambda: concord.lock(NAME).info().holders[0].until > first_expiry)
    return {}


def without_threads():
    # What uWSGI before 2.0.27 reports by default. Later versions cannot disable threads.
    sys.modules["uwsgi"].has_threads = 0
    assert concord.counter(NAME).add(1) == 1
    try:
        concord.lock(NAME).acquire()
    except ImproperlyConfigured as error:
        return {"error": str(error), "holders": len(concord.lock(NAME).info().holders)}
    return {}


def application(environ, start_response):
    result = globals()[MODE]()
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps(result).encode()]

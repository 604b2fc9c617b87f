"""A WSGI app that runs the smoke tests in `workout.py` on import and for each request.

The run on import happens before the server forks.
"""

import json

import django
from django.db import connections

from coordination import runtime

django.setup()

from tests.support.setups.project import workout  # noqa: E402

# asyncio does not work under gevent: all greenlets would share the running loop.
AT_LOAD = workout.run(with_asyncio=not runtime.uses_greenlets())
# Django requires this of any project that uses its database before a fork.
connections.close_all()


def application(environ, start_response):
    failures = workout.run(with_asyncio=False)
    connections.close_all()
    start_response("200 OK", [("Content-Type", "application/json")])
    return [json.dumps(AT_LOAD | failures).encode()]

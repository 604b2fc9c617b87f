"""A caller of a `CelerySite`. It evaluates each line of its input, and prints the value as JSON."""

import json
import sys
import traceback

import celery
import django
from django.db import close_old_connections

import coordination

if __name__ == "__main__":
    from tests.support.celery_outbox import site_tasks

    django.setup()
    names = vars(site_tasks) | {"celery": celery, "coordination": coordination}
    for line in sys.stdin:
        *statements, expression = json.loads(line).split("\n")
        try:
            exec("\n".join(statements), names)  # noqa: S102
            reply = {"value": eval(expression, names)}  # noqa: S307
        except Exception:  # noqa: BLE001 - the test shows it
            reply = {"error": traceback.format_exc()}
            close_old_connections()
        print(json.dumps(reply, default=str), flush=True)

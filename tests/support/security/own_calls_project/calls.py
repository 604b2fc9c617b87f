"""Calls the Celery API in every way, as the project or, without Django, as a stranger.

Each way changes the counter, or publishes to the queue, that is named after it.
"""

import json
import os

from celery import Celery, beat, chain, chord, group, signature
from celery.canvas import chunks, xstarmap

ADD, PUBLISH = "coordination.counter.add", "coordination.queue.publish"


def add(name):
    return signature(ADD, [name], immutable=True)


def task(name, *args):
    return signature(f"orders.tasks.{name}", args)


def send_by_beat(app, name):
    entry = beat.ScheduleEntry(name, ADD, schedule=60, args=[name], app=app)
    beat.Scheduler(app, lazy=True).apply_async(entry, advance=False)


WAYS = {
    "send_task": lambda app, name: app.send_task(ADD, [name]),
    "signature": lambda app, name: add(name).delay(),
    "parsed signature": lambda app, name: signature(json.loads(json.dumps(add(name)))).delay(),
    "countdown": lambda app, name: add(name).apply_async(countdown=0.1, expires=600),
    "claims to be eager": lambda app, name: add(name).apply_async(headers={"is_eager": True}),
    "beat": send_by_beat,
    "group": lambda app, name: group(add(name), task("echo", 1)).delay(),
    "result in a chain": lambda app, name: chain(task("echo", name), signature(ADD)).delay(),
    "long chain": lambda app, name: chain(task("echo", 1), task("echo"), add(name)).delay(),
    "link": lambda app, name: task("echo", 1).apply_async(link=add(name)),
    "link of a builtin": lambda app, name: app.send_task("celery.accumulate", [1], link=add(name)),
    "errback": lambda app, name: task("fail").apply_async(link_error=publish(name)),
    "errback of a crash": lambda app, name: task("crash").apply_async(link_error=publish(name)),
    "chord": lambda app, name: chord([task("echo", 1), task("echo", 2)], add(name)).delay(),
    "after a retry": lambda app, name: chain(task("retry_once", name), signature(ADD)).delay(),
    "after replace": lambda app, name: chain(task("replace_with_echo", 1), add(name)).delay(),
    "starmap": lambda app, name: xstarmap(signature(PUBLISH), [(name, 1)]).delay(),
    "chunks": lambda app, name: chunks(signature(PUBLISH), [(name, 1)], 1).delay(),
    "starmap in a chain": lambda app, name: chain(
        task("echo", 1), xstarmap(signature(PUBLISH), [(name, 1)])
    ).delay(),
}
THROUGH_OWN_TASKS = {
    "inside a task": lambda app, name: task("add_by_name", name).delay(),
    "replace": lambda app, name: task("replace_with_add", name).delay(),
}


def publish(name):
    return signature(PUBLISH, [name, 1], immutable=True)


def send_all(app, prefix, ways):
    for way, send in ways.items():
        send(app, f"{prefix} {way}")


if __name__ == "__main__":
    url = os.environ["TEST_BROKER_URL"]
    stranger = Celery("stranger", broker=url, backend=url, fixups=[])
    stranger.conf.task_routes = {"coordination.*": {"queue": "orders.call"}}
    send_all(stranger, "stranger", WAYS)
    # A task's result must not choose the task that `celery.starmap` calls.
    starmap = signature("celery.starmap", kwargs={"it": [["stranger result", 1]]})
    chain(task("echo", PUBLISH), starmap).delay()
    print(json.dumps(stranger.send_task(ADD, ["stranger reply"]).get(timeout=90)))

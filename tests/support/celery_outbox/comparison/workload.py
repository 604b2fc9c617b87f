"""The steps that both runs of a site take. Nothing fails in them but the tasks themselves."""

from contextlib import contextmanager
from pathlib import Path

from celery import chord, group
from django.db import transaction

from tests.support.celery_outbox.comparison import tasks
from tests.support.celery_outbox.comparison.journal import Journal, record
from tests.support.celery_outbox.comparison.steps import Expected, Phase, fails, step, succeeds
from tests.support.celery_outbox.comparison.tasks import SITE, add, app
from tests.support.waiting import DEADLINE_S, pass_time, until

WORKER = "worker@compared"
#: A task must have started by then, also on a busy machine.
TIME_LIMIT_S = 4
EXPIRES_S = 0.5
#: By then, the outbox knows which queues a worker consumes.
RECORDED_S = 2
#: By then, a worker's last BRPOP on a queue has ended.
POLL_S = 2
NEVER_RUNS = Expected("PENDING", starts=0)
REVOKED = Expected("REVOKED", "TaskRevokedError", starts=0)


def errbacks(key):
    """Return one errback of each kind."""
    return [tasks.inline_errback.s(), tasks.errback.s(key=f"{key} errback")]


def command_worker(command, *args, **kwargs):
    replies = command(*args, destination=[WORKER], reply=True, timeout=DEADLINE_S, **kwargs)
    assert replies, f"The worker did not reply to {command.__name__}."


@contextmanager
def not_consuming(queue):
    """Let a queue fill that the worker has been serving."""
    pass_time(RECORDED_S)
    command_worker(app.control.cancel_consumer, queue)
    if SITE.broker == "redis":
        pass_time(POLL_S)
    yield
    command_worker(app.control.add_consumer, queue)


def wait_for_depth(queue, messages):
    with app.connection_for_write() as connection:
        declared = app.amqp.queues[queue](connection.default_channel)
        until(lambda: declared.queue_declare().message_count == messages, f"depth of {queue}")


def wait_for_start(*keys):
    until(lambda: set(keys) & set(Journal().keys_of("start")), f"a start of {keys}")


def wait_for_end(key):
    until(lambda: key in Journal().keys_of("task_postrun"), f"the end of {key}")


@step()
def calls(key):
    add.delay(1, 2, key=key)
    add.apply_async([3], {"key": f"{key} options"}, headers={"tenant": "a"}, expires=3600)
    app.send_task("add", [4], {"key": f"{key} by name"})
    tasks.unstored.delay(5, key=f"{key} unstored")
    tasks.ignoring.delay(key=f"{key} ignored")
    return {
        key: succeeds(3),
        f"{key} options": succeeds(3),
        f"{key} by name": succeeds(4),
        f"{key} unstored": Expected("PENDING"),
        f"{key} ignored": Expected("SKIPPED"),
    }


@step()
def countdown(key):
    tasks.punctual.apply_async(kwargs={"key": key}, countdown=1)
    return {key: succeeds(result=True)}


@step()
def retry(key):
    tasks.retrying.apply_async(kwargs={"key": key}, link_error=errbacks(key))
    return {key: succeeds(1, starts=2)}


@step()
def last_retry(key):
    tasks.exhausted.s(key=key, error="always").apply_async(link_error=errbacks(key))
    return {
        key: fails("ValueError", starts=2, inline_errbacks=1),
        f"{key} errback": succeeds(None),
    }


@step()
def acks_late(key):
    tasks.late.delay(1, key=key)
    tasks.failing_late.delay(key=f"{key} failing", error="late")
    return {key: succeeds(1), f"{key} failing": fails("ValueError")}


@step()
def once(key):
    tasks.parent.delay(key=key)
    tasks.failing_atomic.s(key=f"{key} failing", error="undone").apply_async(
        link_error=errbacks(key)
    )
    return {
        key: succeeds(0, effects=1),
        f"{key} child": succeeds(1, effects=1),
        f"{key} failing": fails("ValueError", inline_errbacks=1),
        f"{key} errback": succeeds(None),
    }


@step()
def link(key):
    add.s(1, key=key).apply_async(link=add.s(2, key=f"{key} callback"), link_error=errbacks(key))
    return {key: succeeds(1), f"{key} callback": succeeds(3)}


@step()
def link_error(key):
    failing = tasks.failing.s(key=key, error="bad")
    failing.apply_async(link=add.s(key=f"{key} callback"), link_error=errbacks(key))
    return {key: fails("ValueError", inline_errbacks=1), f"{key} errback": succeeds(None)}


@step()
def chain(key):
    (add.s(1, key=f"{key} 1") | add.s(2, key=f"{key} 2") | add.si(7, key=f"{key} 3")).delay()
    return {f"{key} 1": succeeds(1), f"{key} 2": succeeds(3), f"{key} 3": succeeds(7)}


@step()
def failing_chain(key):
    (tasks.failing_link.s(key=key, error="bad") | add.s(key=f"{key} never")).delay()
    return {key: fails("ValueError")}


@step()
def parallel_group(key):
    group(add.s(number, key=f"{key} {number}") for number in range(3)).delay()
    return {f"{key} {number}": succeeds(number) for number in range(3)}


@step()
def succeeding_chord(key):
    first = add.s(1, key=f"{key} 1")
    second = tasks.replacing.s(2, 3, key=f"{key} 2")
    chord([first, second], add.s(key=f"{key} body")).delay()
    return {f"{key} 1": succeeds(1), f"{key} 2": succeeds(5, starts=2), f"{key} body": succeeds(6)}


@step()
def failing_chord(key):
    header = [add.s(1, key=f"{key} 1"), tasks.failing_part.s(key=f"{key} 2", error="bad")]
    body = add.s(key=f"{key} body").on_error(tasks.inline_errback.s())
    record("named", chord(header, body).delay().id, key=f"{key} body")
    return {
        f"{key} 1": succeeds(1),
        f"{key} 2": fails("ValueError"),
        f"{key} body": fails("ChordError", starts=0, inline_errbacks=1),
    }


@step()
def replace(key):
    (tasks.replacing.s(1, 2, key=key) | add.s(4, key=f"{key} next")).delay()
    return {key: succeeds(3, starts=2), f"{key} next": succeeds(7)}


@step(Phase.QUEUED)
def priorities():
    """Check the order in which the worker receives tasks. That of their starts is the pool's."""
    priority_of = {
        f"priority {each} {number}": each for number, each in enumerate([3, 9, 0, 6] * 2)
    }
    signatures = [
        add.s(key=key).set(queue="ranked", priority=priority)
        for key, priority in priority_of.items()
    ]
    for signature in signatures[:3]:
        signature.delay()
    with transaction.atomic():
        for signature in signatures[3:]:
            signature.delay()
    wait_for_depth("ranked", len(signatures))
    command_worker(app.control.add_consumer, "ranked")

    def received():
        return [key for key in Journal().keys_of("task_received") if key in priority_of]

    until(lambda: len(received()) >= len(signatures))
    in_order = sorted(priority_of, key=priority_of.get, reverse=SITE.broker == "rabbitmq")
    assert received() == in_order, received()
    return dict.fromkeys(priority_of, succeeds(0))


@step(Phase.QUEUED)
def revoke():
    waiting = add.s(key="revoked").apply_async(queue="revoking")
    command_worker(app.control.revoke, waiting.id)
    add.s(key="after the revoked").apply_async(queue="revoking")
    command_worker(app.control.add_consumer, "revoking")
    return {"revoked": REVOKED, "after the revoked": succeeds(0)}


@step(Phase.QUEUED)
def expiry():
    add.s(key="expired in the queue").apply_async(queue="expiring", expires=EXPIRES_S)
    with transaction.atomic():
        add.s(key="expired before the commit").apply_async(queue="expiring", expires=EXPIRES_S)
        pass_time(EXPIRES_S)
    add.s(key="after the expired").apply_async(queue="expiring")
    # RabbitMQ drops an expired message itself, so no worker stores its state.
    is_dropped = SITE.broker == "rabbitmq"
    pass_time(EXPIRES_S)
    wait_for_depth("expiring", 1 if is_dropped else 3)
    command_worker(app.control.add_consumer, "expiring")
    expired = NEVER_RUNS if is_dropped else REVOKED
    return {
        "expired in the queue": expired,
        "expired before the commit": expired,
        "after the expired": succeeds(0),
    }


@step(Phase.LIMITED, pools=["prefork"])
def soft_time_limit():
    signature = tasks.soft_limited.s(key="soft limit", gate="never")
    signature.apply_async(soft_time_limit=TIME_LIMIT_S, link_error=errbacks("soft limit"))
    return {
        "soft limit": fails("SoftTimeLimitExceeded", inline_errbacks=1),
        "soft limit errback": succeeds(None),
    }


@step(Phase.LIMITED, pools=["prefork", "gevent"])
def hard_time_limit():
    signature = tasks.hard_limited.s(key="hard limit")
    signature.apply_async(time_limit=TIME_LIMIT_S, link_error=errbacks("hard limit"))
    # Celery's prefork pool reports both the timeout and the failure of its job.
    reports = 2 if SITE.pool == "prefork" else 1
    return {
        "hard limit": fails("TimeLimitExceeded", inline_errbacks=reports),
        "hard limit errback": succeeds(None, starts=reports),
    }


@step(Phase.LIMITED, pools=["prefork", "gevent"])
def terminate():
    running = tasks.terminated.delay(key="terminated", gate="never")
    wait_for_start("terminated")
    command_worker(app.control.revoke, running.id, terminate=True)
    return {"terminated": REVOKED._replace(starts=1)}


@step(Phase.LONG)
def long_countdown():
    tasks.punctual.apply_async(kwargs={"key": "long countdown"}, countdown=SITE.long_s)
    return {"long countdown": succeeds(result=True)}


@step(Phase.LONG)
def long_once():
    tasks.atomic.delay(key="long once", gate="long")
    return {"long once": succeeds(0, effects=1)}


@step(Phase.LONG)
def long_tasks():
    """Fill the pool, so that a backlog waits as long: some of it prefetched, some in the broker."""
    add.delay(key="long", gate="long")
    tasks.late.delay(key="long acks_late", gate="long")
    backlog = [f"backlog {number}" for number in range(10)]
    with transaction.atomic():
        for key in backlog:
            add.delay(key=key, gate="long")
    wait_for_start("long", "long once")
    pass_time(SITE.long_s)
    Path("long").touch()
    return dict.fromkeys(["long", "long acks_late", *backlog], succeeds(0))

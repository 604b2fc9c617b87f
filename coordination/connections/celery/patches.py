"""Every monkeypatch that Concord applies to Celery and its messaging library, kombu.

Each patch lasts as long as the patched object. Callers hold the logic. Every process imports this
module, so it imports neither library before it needs them.
"""

import inspect
import sys
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import cache, partial, wraps
from typing import Any, Final
from weakref import WeakSet

from coordination.runtime import clock
from coordination.runtime.patches import python_patches

_APP_MODULE: Final = "celery.app.base"

# Apps


def call_for_each_new_app(function_path: str) -> None:
    """Make Celery call the function "module:name" with every app that is created from now on.

    Celery skips an app with `fixups` of its own, such as the fallback app.
    """
    python_patches.after_import(
        _APP_MODULE, lambda module: module.Celery.builtin_fixups.add(function_path)
    )


def call_for_each_finalized_app(callback: Callable[[Any], None]) -> None:
    """Make Celery call `callback` with every app whose tasks are first needed from now on."""
    python_patches.after_import(
        _APP_MODULE, lambda module: module.connect_on_app_finalize(callback)
    )


@cache
def before_each_task(receiver: Callable[..., None]) -> None:
    """Connect `receiver` to `task_prerun`, ahead of the project's own receivers."""

    def connect(signals: Any) -> None:
        signal = signals.task_prerun
        signal.connect(receiver, weak=False)
        with signal.lock:
            signal.receivers = sorted(signal.receivers, key=lambda entry: entry[1] is not receiver)
            signal.sender_receivers_cache.clear()

    python_patches.after_import("celery.signals", connect)


@cache
def after_each_result(note: Callable[[], None]) -> None:
    """Call `note()` whenever a result backend has read a task's state. Celery sends no signal."""

    def patch(module: Any) -> None:
        decode = module.Backend.meta_from_decoded

        @wraps(decode)
        def meta_from_decoded(backend: Any, meta: Any) -> Any:
            note()
            return decode(backend, meta)

        module.Backend.meta_from_decoded = meta_from_decoded

    python_patches.after_import("celery.backends.base", patch)


def append_router(app: Any, router: object) -> None:
    """Append `router` to the app's routing table whenever Celery builds it, once for each app."""
    amqp = app.amqp
    if "flush_routes" in vars(amqp):
        return
    build_table = amqp.flush_routes

    def flush_routes() -> None:
        build_table()
        amqp._rtable = [*amqp._rtable, router]

    amqp.flush_routes = flush_routes
    # Celery may have cached the table and its router already.
    amqp._rtable = None
    vars(amqp).pop("router", None)


def divert(
    owner: Any, name: str, replacement: Callable[..., Any], *, when: Callable[[], bool]
) -> None:
    """Divert a method of an app or result backend to `replacement` whenever `when()` is true.

    `replacement` receives the original method as its first argument. Does nothing if `owner` lacks
    the method, or if it was replaced already.
    """
    original = getattr(owner, name, None)
    if original is None or name in vars(owner):
        return

    def method(*args: Any, **kwargs: Any) -> Any:
        if when():
            return replacement(original, *args, **kwargs)
        return original(*args, **kwargs)

    setattr(owner, name, method)


def is_diverted(attribute: object) -> bool:
    """Return whether an attribute of a result backend is a method that `divert` has set."""
    return getattr(attribute, "__module__", None) == __name__


def wrap_send_task(app: Any, wrapper: Callable[..., Any]) -> None:
    """Make `app.send_task(...)` call `wrapper(send_task, ...)`, once for each app."""

    def send_task(*args: Any, **kwargs: Any) -> Any:
        method = type(app).send_task  # each time, because a test or a tracer may replace it
        is_function = hasattr(type(method), "__get__")
        return wrapper(method.__get__(app) if is_function else method, *args, **kwargs)

    vars(app).setdefault("send_task", send_task)


def wrap_publish(wrapper: Callable[..., Any]) -> None:
    """Publish every app's routed tasks as `wrapper(app, send, producer, name, message, ...)`."""

    def patch(module: Any) -> None:
        create = module.AMQP._create_task_sender
        module.AMQP._create_task_sender = lambda amqp: partial(wrapper, amqp.app, create(amqp))
        for app in existing_apps():
            if "amqp" in vars(app):
                vars(app.amqp).pop("send_task_message", None)

    python_patches.after_import("celery.app.amqp", patch)


def wrap_failure_marks(wrapper: Callable[[Callable[[], Any], Any], Any]) -> None:
    """Run a backend's `mark_as_failure()` and `mark_as_revoked()` as `wrapper(call, request)`."""

    def wrap(original: Callable[..., Any]) -> Callable[..., Any]:
        signature = inspect.signature(original)

        @wraps(original)
        def mark(*args: Any, **kwargs: Any) -> Any:
            request = signature.bind(*args, **kwargs).arguments.get("request")
            return wrapper(partial(original, *args, **kwargs), request)

        return mark

    def patch(module: Any) -> None:
        module.Backend.mark_as_failure = wrap(module.Backend.mark_as_failure)
        module.Backend.mark_as_revoked = wrap(module.Backend.mark_as_revoked)

    python_patches.after_import("celery.backends.base", patch)


@cache
def wrap_replace(wrapper: Callable[[Callable[[], Any]], Any]) -> None:
    """Run each `Task.replace()` as `wrapper(call)`."""
    from celery import Task

    original = Task.replace

    @wraps(original)
    def replace(*args: Any, **kwargs: Any) -> Any:
        return wrapper(partial(original, *args, **kwargs))

    Task.replace = replace  # type: ignore[method-assign]


@cache
def after_control_purge(callback: Callable[[Any, set[str], Any], None]) -> None:
    """Call `callback(app, queues, connection)` after each `app.control.purge()`."""

    def patch(module: Any) -> None:
        original = module.Control.purge

        @wraps(original)
        def purge(self: Any, connection: Any = None) -> Any:
            count = original(self, connection)
            callback(self.app, set(self.app.amqp.queues.consume_from), connection)
            return count

        module.Control.purge = module.Control.discard_all = purge

    python_patches.after_import("celery.app.control", patch)


@cache
def after_purge_command(callback: Callable[[Any, set[str]], None]) -> Any:
    """Return the command `celery purge`, which now ends with `callback(app, queues)`."""
    from celery.bin.purge import purge
    from click import get_current_context

    command: Any = purge
    original = command.callback

    @wraps(original)
    def run(**options: Any) -> None:
        original(**options)
        app = get_current_context().obj.app
        chosen = set(options["queues"] or app.amqp.queues)
        callback(app, chosen - set(options["exclude_queues"] or ()))

    command.callback = run
    return command


def existing_apps() -> list[Any]:
    """Return the apps that this process has created so far."""
    return list(getattr(sys.modules.get("celery._state"), "_apps", ()))


def drop_broker_connections() -> None:
    """Drop the Celery broker connections that a forked child inherited from its parent.

    Celery itself drops them only if `multiprocessing` made the fork.
    """
    pools: Any = sys.modules.get("kombu.pools")
    # The fork may have interrupted another thread's import.
    if hasattr(pools, "producers"):
        pools.connections.clear()
        pools.producers.clear()
    for app in existing_apps():
        app._pool = None
        if "amqp" in vars(app):
            app.amqp._producer_pool = None


# Workers


def wrap_tracer(task: Any, wrapper: Callable[..., Any]) -> None:
    """Run a task, with its signals, as `wrapper(tracer, *args, **kwargs)`."""
    vars(task)["__trace__"] = partial(wrapper, task.__trace__)


def wrap_every_tracer(wrapper: Callable[..., Any]) -> None:
    """Run every task of a worker, with its signals, as `wrapper(task, tracer, *args)`."""
    _tracer_slot.wrappers.append(wrapper)
    python_patches.after_import(
        "celery.app.task", lambda module: setattr(module.Task, "__trace__", _tracer_slot)
    )


class _TracerSlot:
    """Wraps each tracer that Celery assigns, which it does at every reconnect and fork."""

    def __init__(self) -> None:
        self.wrappers: list[Callable[..., Any]] = []

    def __get__(self, task: Any, _class: object = None) -> Any:
        return None if task is None else vars(task).get("__trace__")

    def __set__(self, task: Any, tracer: Any) -> None:
        for wrapper in self.wrappers if tracer else ():
            tracer = partial(wrapper, task, tracer)
        vars(task)["__trace__"] = tracer

    def __delete__(self, task: Any) -> None:
        vars(task).pop("__trace__", None)


_tracer_slot: Final = _TracerSlot()


def wrap_own_strategies(consumer: Any, wrapper: Callable[..., Any]) -> None:
    """Run each handler that a task's own `Strategy` has made as `wrapper(handler, message, ...)`.

    Celery makes the handlers again for each connection.
    """
    for name, handler in consumer.strategies.items():
        if getattr(handler, "__module__", None) != "celery.worker.strategy":
            consumer.strategies[name] = partial(wrapper, handler)


def wrap_request_methods(
    request: Any, wrappers: Mapping[str, Callable[..., Any]]
) -> Callable[[], None]:
    """Run these methods of one request as `wrapper(method, ...)`, until the result is called."""
    for name, wrapper in wrappers.items():
        setattr(request, name, partial(wrapper, getattr(request, name)))
    names = tuple(wrappers)

    def unwrap() -> None:
        for name in names:
            delattr(request, name)

    return unwrap


def replace_fixup_receivers(
    fixup: Any, *, before_task: Callable[..., None], after_task: Callable[..., None]
) -> None:
    """Replace the receivers with which Celery closes Django's connections around each task."""
    from celery.signals import task_postrun, task_prerun

    task_prerun.disconnect(fixup.on_task_prerun)
    task_postrun.disconnect(fixup.on_task_postrun)
    task_prerun.connect(before_task, weak=False)
    task_postrun.connect(after_task, weak=False)


def set_heartbeat(consumer: Any, interval_s: float) -> None:
    """Change a worker's AMQP heartbeat, which it has already read from the settings."""
    consumer.amqheartbeat = interval_s


def replace_connection_for_read(consumer: Any, connect: Callable[..., Any]) -> None:
    """Open a worker's consuming connections with `connect`. A setting would affect senders too."""
    consumer.connection_for_read = connect


def ignore_control_commands(consumer: Any, is_ignored: Callable[[Any], bool]) -> None:
    """Make a worker neither run nor answer the remote control messages that `is_ignored` picks."""

    def handle(original: Callable[..., Any], body: Any, message: Any = None) -> Any:
        return None if is_ignored(body) else original(body, message)

    for step in consumer.steps:
        if step.name == "celery.worker.consumer.control.Control":
            step.box.node.handle_message = partial(handle, step.box.node.handle_message)


def add_revoked_ids(task_ids: Iterable[str]) -> None:
    """Make this process's worker drop these tasks, as if it had received their `revoke()`."""
    from celery.worker import state

    state.revoked.update(set(task_ids))


def after_each_reconnect(consumer: Any, callback: Callable[[], None]) -> None:
    """Call `callback` whenever a worker is ready again. `worker_ready` is sent only once."""
    consumer.on_ready = _followed_by(consumer.on_ready, callback)


def after_cancelling_requests(consumer: Any, callback: Callable[[], None]) -> None:
    """Call `callback` when a cold shutdown has cancelled the tasks that Celery does not await."""
    for name in ("cancel_active_requests", "cancel_all_unacked_requests"):  # the second in 5.5
        if hasattr(consumer, name):
            setattr(consumer, name, _followed_by(getattr(consumer, name), callback))


def after_cancelling_queue(consumer: Any, callback: Callable[[str], None]) -> None:
    """Call `callback` with a queue's name whenever remote control has cancelled its consumer."""
    cancel = consumer.cancel_task_queue

    def cancel_task_queue(name: str) -> None:
        cancel(name)
        aliased = consumer.app.amqp.queues.aliases.get(name)
        callback(name if aliased is None else aliased.name)

    consumer.cancel_task_queue = cancel_task_queue


def detach_consumer_tag(kombu_consumer: Any, queue_name: str) -> str | None:
    """Let kombu subscribe to a queue a second time. Return the tag of the first subscription."""
    tag: str | None = kombu_consumer._active_tags.pop(queue_name, None)
    return tag


def remember_rate_limits(consumer: Any) -> None:
    """List each bucket with waiting requests in `consumer.concord_buckets`.

    `control.rate_limit()` replaces all buckets, and only a timer then knows of the old ones.
    """
    consumer.concord_buckets = buckets = WeakSet[Any](filter(None, consumer.task_buckets.values()))
    schedule = consumer._schedule_bucket_request

    def schedule_bucket_request(bucket: Any) -> None:
        buckets.add(bucket)
        schedule(bucket)

    consumer._schedule_bucket_request = schedule_bucket_request


def notice_starts_of_dead_processes(consumer: Any) -> None:
    """Keep the prefork pool from repeating a task whose process has started it, and then died.

    While the pool replaces one process, it can find another dead. It would give that one's job to
    the next process, without having read whether the job was accepted.
    """
    pool = getattr(consumer.pool, "_pool", None)
    if pool is None or not hasattr(pool, "_fileno_to_inq"):
        return
    original = pool.on_job_process_down

    def on_job_process_down(job: Any, pid: int) -> None:
        if not job._accepted and job._write_to and not job._write_to._is_alive():
            pool.process_flush_queues(job._write_to)
        original(job, pid)

    pool.on_job_process_down = on_job_process_down


def outlast_redis_with_unacked(consumer: Any) -> None:
    """Keep a worker from exiting if Redis dies while it has unacknowledged messages.

    Celery 5.7 collects the broken connection, and then closes it and sends its late acks. kombu
    raises AttributeError for both, because it has dropped the connection's address. The messages
    then stay unacknowledged, as after a crash.
    """
    recover = consumer.on_connection_error_after_connected

    def recover_safely(error: Exception) -> None:
        channel: Any = getattr(consumer.task_consumer, "channel", None)
        if type(channel).__module__ == "kombu.transport.redis":
            for name in ("restore_unacked", "ack", "reject"):
                setattr(channel.qos, name, _unless_collected(getattr(channel.qos, name)))
        recover(error)

    consumer.on_connection_error_after_connected = recover_safely


def _unless_collected(method: Callable[..., Any]) -> Callable[..., Any]:
    def call(*args: Any, **kwargs: Any) -> Any:
        with suppress(AttributeError):
            return method(*args, **kwargs)
        return None

    return call


def time_poll_requests(channel: Any) -> None:
    """Make kombu's Redis channel note when it has sent its last BRPOP, as it does since 5.7."""

    def note_time() -> None:
        channel._brpop_sent_at = clock.monotonic()

    note_time()
    channel._brpop_start = _followed_by(channel._brpop_start, note_time)


def _followed_by(method: Callable[[], object], callback: Callable[[], None]) -> Callable[[], None]:
    def call_both() -> None:
        method()
        callback()

    return call_both

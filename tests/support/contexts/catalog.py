"""The list of contexts, and what a test has to know about each."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from tests.support.contexts import asynchronous, jobs, steps, synchronous
from tests.support.contexts.asynchronous import (
    cancel,
    catch_timeout,
    fail_sibling,
    leave_task,
    time_out,
    to_thread,
)
from tests.support.contexts.steps import IN_WORKER, INLINE


@dataclass(frozen=True, kw_only=True)
class Context:
    """A place where user code runs in a transaction."""

    run: Callable
    start_worker: Callable | None = None
    """Starts the process that runs the transaction. None stands for the test's own process."""
    has_outside: bool = True
    """Whether user code can run around the transaction."""
    has_hooks: bool = True
    """Whether the transaction may use `on_commit()`."""
    is_atomic_block: bool = True
    """Whether the transaction is an `atomic()`, which ATOMIC_DATABASES makes span databases."""
    databases: tuple[str, ...] = ("default",)
    """The databases that commit together without that setting."""
    is_async_inside: bool = False
    """Whether the context calls `ainside` instead of `inside`."""
    is_lazy: bool = False
    """Whether `proceed()` returns a response that runs the transaction later."""
    is_in_hook: bool = False
    """Whether the caller's own transaction has committed before the program's begins."""
    is_rolled_back: bool = False
    """Whether the commit is only a savepoint's, so that no other connection ever sees the rows."""
    holds: str | None = None
    """The kind of the resource `Site.resource`, if Concord holds it around the program."""
    abandoned_by: str | None = None
    """How `aoutside` ends before the transaction does: by "exception" or by "return"."""
    begins_late: bool = False
    """Whether the transaction begins only after `aoutside` has ended."""
    step: str | None = None
    """For a step of a distributed transaction: "voting", or "decided" if it can no longer vote."""
    is_enlisted_in_block: bool = False


def _abandoned(ending, *, begins_late=False, **options):
    return Context(
        run=partial(asynchronous.abandoned, ending=ending, begins_late=begins_late, **options),
        abandoned_by="return" if ending is leave_task else "exception",
        begins_late=begins_late,
    )


def _block(*aliases):
    return Context(run=partial(synchronous.block, aliases=aliases), databases=aliases)


def _jobs(noun, run, start):
    def job(*, is_atomic=False, is_async=False, pool="threads"):
        options = {"is_atomic": is_atomic, "is_async": is_async, "pool": pool}
        return Context(
            run=partial(run, **options),
            start_worker=partial(start, **options),
            has_outside=not is_atomic,
            is_async_inside=is_atomic and is_async,
        )

    return {
        noun: job(),
        f"async_{noun}": job(is_async=True),
        f"{noun}_in_child": job(pool="processes"),
        f"atomic_{noun}": job(is_atomic=True),
        f"atomic_async_{noun}": job(is_atomic=True, is_async=True),
        f"atomic_{noun}_in_child": job(is_atomic=True, pool="processes"),
        f"atomic_async_{noun}_in_child": job(is_atomic=True, is_async=True, pool="processes"),
    }


def _step(name, enlist=None, *, protocol="2pc", step="voting"):
    """Describe a step. Without `enlist`, it is the participant of a `distributed_atomic()`."""
    is_in_worker = name.startswith(IN_WORKER)
    if enlist is None:
        run = partial(steps.step_of_block, name=name)
    else:
        # The caller would otherwise leave `outside` before these steps' rows are visible.
        waits = is_in_worker or step == "decided"
        run = partial(steps.step, name=name, enlist=enlist, protocol=protocol, waits=waits)
    return Context(
        run=run,
        start_worker=jobs.start_celery if is_in_worker else None,
        has_hooks=name != f"{IN_WORKER}.prepared",
        is_atomic_block=False,
        step=step,
        is_enlisted_in_block=enlist is None,
    )


_manual = partial(Context, has_hooks=False, is_atomic_block=False)
_saga = partial(_step, protocol="saga")

CONTEXTS = {
    "view": Context(run=synchronous.view),
    "view_under_asgi": Context(run=synchronous.view_under_asgi),
    "command": Context(run=synchronous.command),
    "thread": Context(run=synchronous.thread),
    "block": _block("default", "bank_a"),
    "block_decided_by_default": _block("bank_a", "default"),
    "atomic_request": Context(run=synchronous.atomic_request),
    "manual_commit": _manual(run=synchronous.manual_commit),
    "manual_commit_in_new_thread": _manual(run=synchronous.manual_commit_in_new_thread),
    "streaming_response": Context(run=synchronous.streaming_response),
    "streaming_view": Context(run=synchronous.streaming_view, is_lazy=True),
    "commit_hook": Context(run=synchronous.commit_hook, is_in_hook=True),
    "enclosed_commit_hook": Context(run=synchronous.enclosed_commit_hook, is_in_hook=True),
    "election": Context(run=synchronous.leader, holds="election"),
    "test_case": Context(run=synchronous.in_test_case, is_rolled_back=True),
    "transaction_test_case": Context(run=synchronous.in_transaction_test_case),
    # Async code
    "async_view": Context(run=asynchronous.view),
    "async_view_under_wsgi": Context(run=asynchronous.view_under_wsgi),
    "async_streaming_response": Context(run=asynchronous.streaming_response),
    "create_task": Context(run=partial(asynchronous.view, transaction=asynchronous.in_task)),
    "gather": Context(run=partial(asynchronous.view, transaction=asynchronous.in_gather)),
    "to_thread": Context(run=partial(asynchronous.view, transaction=asynchronous.in_thread)),
    "async_to_sync": Context(run=asynchronous.from_sync_code),
    "async_to_sync_in_atomic": Context(
        run=asynchronous.from_sync_transaction, is_async_inside=True
    ),
    "long_lived_loop": Context(run=asynchronous.long_lived_loop),
    "cancelled_view": _abandoned(cancel),
    "cancelled_view_late": _abandoned(cancel, begins_late=True),
    "cancelled_to_thread": _abandoned(cancel, through=to_thread),
    "cancelled_to_thread_late": _abandoned(cancel, through=to_thread, begins_late=True),
    "timed_out_view": _abandoned(time_out),
    "timed_out_view_late": _abandoned(time_out, begins_late=True),
    "caught_timeout": _abandoned(catch_timeout),
    "caught_timeout_late": _abandoned(catch_timeout, begins_late=True),
    "failed_sibling": _abandoned(fail_sibling),
    "failed_sibling_late": _abandoned(fail_sibling, begins_late=True),
    "background_task": _abandoned(leave_task),
    "background_task_late": _abandoned(leave_task, begins_late=True),
    # Workers
    **_jobs("task", jobs.django_task, jobs.start_task_worker),
    **_jobs("consumer", jobs.consumer, jobs.start_consumer),
    "celery_task": Context(run=jobs.celery_task, start_worker=jobs.start_celery),
    "once_task": Context(run=jobs.once_task, start_worker=jobs.start_celery, has_outside=False),
    "run_locked": Context(run=jobs.run_locked, start_worker=jobs.start_celery, holds="lock"),
    # Distributed transactions
    "only_participant": _step(f"{INLINE}.prepared", steps.alone),
    "prepared_participant": _step(f"{INLINE}.prepared", steps.after_participant),
    "last_participant": _step(f"{INLINE}.last", steps.after_participant),
    "participant_of_block": _step(f"{INLINE}.prepared"),
    "saga_action": _saga(f"{INLINE}.action", steps.after_step),
    "saga_pivot": _saga(f"{INLINE}.action", steps.as_pivot),
    "tcc_reserve": _step(f"{INLINE}.reserve", steps.after_participant),
    "after_pivot": _saga(f"{INLINE}.action", steps.after_pivot, step="decided"),
    "tcc_confirm": _step(f"{INLINE}.finish", steps.after_participant, step="decided"),
    "tcc_cancel": _saga(f"{INLINE}.finish", steps.before_no_vote, step="decided"),
    "saga_compensate": _saga(f"{INLINE}.compensate", steps.before_no_vote, step="decided"),
    "worker_participant": _step(f"{IN_WORKER}.prepared", steps.after_participant),
    "worker_participant_of_block": _step(f"{IN_WORKER}.prepared"),
    "worker_saga_action": _saga(f"{IN_WORKER}.action", steps.after_step),
    "worker_tcc_reserve": _step(f"{IN_WORKER}.reserve", steps.after_participant),
    "worker_tcc_confirm": _step(f"{IN_WORKER}.finish", steps.after_participant, step="decided"),
}

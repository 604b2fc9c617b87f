"""The entries of `TaskResult.errors` for tasks that ended without an exception of their own.

Only `TaskCancelled` and `TaskInterrupted` are ever raised. Result rows store their dotted paths, so
they must not be moved or renamed.
"""


class TaskCancelled(Exception):
    """`cancel()`, `stop()` or an operator has ended the task. A stop raises this inside it."""

    is_provisional = False
    """Whether the caller of `stop()` has yet to commit. After its rollback, the task runs again."""


class TaskInterrupted(Exception):
    """The task's worker is shutting down, as in a deploy. The task goes back to its queue.

    That also applies if the task catches this and returns. A task with only one attempt fails with
    this error instead.
    """


class TaskExpired(Exception):
    """The task did not start its first attempt within its `expires`, and has not run."""


class TaskDiscarded(Exception):
    """The task's message was purged or moved, has expired or was lost before the task ran."""


class TaskDeadLettered(Exception):
    """The task's message became a dead letter before a worker could start its last attempt."""


def path_of(kind: type[BaseException]) -> str:
    """Return the dotted path under which a row stores an exception's class."""
    return f"{kind.__module__}.{kind.__qualname__}"

"""Marks the moments after which code must see what other processes have already written.

Such a *hand-over* is the start of a request or a task, or getting a lock. A cache compares `latest`
with the mark that it read before its last check with Redis, and checks again if they differ.

The mark belongs to the process, because a context variable would not reach a parent task, or a
thread that is already running. One check in turn serves all threads.
"""

latest = object()
"""Only its identity counts. A time would go back if two threads stored theirs out of order."""


def mark(*_: object, **__: object) -> None:
    """Note a hand-over, after it has happened. Takes any arguments, so that it can be a hook."""
    global latest  # noqa: PLW0603
    latest = object()

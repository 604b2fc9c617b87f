"""Functions that inspect and prepare outbox rows."""

from collections.abc import Callable

from django.db import connections, transaction

from coordination.queues.outbox.tables import OutboxMessage
from tests.support.runtime.forked_child import fork, succeeded


def rows(using: str = "default") -> list[tuple[str, int, str]]:
    found = OutboxMessage.objects.using(using).order_by("id")
    return list(found.values_list("message", "attempts", "error"))


def make_due(using: str = "default") -> None:
    OutboxMessage.objects.using(using).update(due_at="2020-01-01T00:00:00Z")


def committed_and_killed(*publications: Callable[[], object]) -> None:
    """Commit messages to the outbox in a child process that exits before relaying them to their
    queue.
    """

    def child() -> bool:
        for publish in publications:
            with transaction.atomic():
                publish()
                # Drop the on_commit hook, as a crash would.
                connections["default"].run_on_commit.clear()
        return True

    connections.close_all()
    assert succeeded(fork(child))

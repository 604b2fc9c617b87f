"""The sweeper finishes a transaction whose caller was killed while it had an HTTP branch."""

import os
import signal

import pytest
from django.db import connections

from coordination.transactions.branches import http as branch
from coordination.transactions.execution import action_runner, completion
from coordination.transactions.stores.tables import Transaction
from tests.support.databases import WITH_LEDGERS
from tests.support.http.example_service import (
    ExampleServiceProcess,
    move,
    routed_service,
    started_service,
    state,
    sweep,
    total,
)
from tests.support.runtime.forked_child import fork

__all__ = ["routed_service", "started_service"]

pytestmark = WITH_LEDGERS


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("at", "states"),
    [
        ("branch.prepare.before", []),
        ("branch.prepare.after", ["prepared"]),
        ("branch.vote.before", ["prepared"]),
        ("branch.vote.after", ["prepared"]),
        ("branch.finish.before", ["prepared"]),
        (
            "branch.finish.after",
            ["prepared"],
        ),  # the local branch, which finishes first
        ("branch.ack.before", ["committed"]),
        ("branch.ack.after", ["committed"]),
    ],
)
def test_transaction_finishes_if_the_caller_is_killed_after_the_yes_vote(
    service: ExampleServiceProcess, at: str, states: list[str]
) -> None:
    child = fork(lambda: killed(at))
    _, status = os.waitpid(child, 0)
    assert os.WTERMSIG(status) == signal.SIGKILL
    (gid,) = Transaction.objects.values_list("gid", flat=True)
    assert service.states() == states

    sweep()
    assert (state(gid), service.cents(), total(service)) == (("committed", True), (90, 0), 200)


def killed(at: str) -> bool:
    forget_connections()

    def hit(name: str) -> None:
        if name == at:
            os.kill(os.getpid(), signal.SIGKILL)

    for module in (branch, action_runner, completion):
        assert hasattr(module, "hit"), module
        module.hit = hit  # type: ignore[attr-defined]
    move()
    return False


def forget_connections() -> None:
    """Detach the parent's connections, which a child must neither use nor close."""
    for connection in connections.all():
        connection.connection = None

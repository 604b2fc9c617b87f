"""A group commits with the caller's transaction, wherever the code runs."""

import pytest

from coordination.queues.outbox import relay
from tests.support.contexts.catalog import CONTEXTS
from tests.support.contexts.fixtures import context_servers, contexts
from tests.support.databases import ALIASES
from tests.support.django_tasks.fan_out_program import FanOut
from tests.support.django_tasks.follow_up_tasks import after, part, sweep
from tests.support.django_tasks.task_queues import attempt_next, name

__all__ = ["after", "context_servers", "contexts", "name"]
pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

NAMES = [name for name, context in CONTEXTS.items() if not context.abandoned_by]


@pytest.mark.sample(6)
@pytest.mark.parametrize("context", NAMES)
@pytest.mark.parametrize("setup", ["plain", "pooled-ATOMIC_DATABASES"])
def test_group_commits_with_the_transaction(contexts, name, after, tmp_path, context, setup):
    if setup != "plain":
        contexts.configure(pooled=True, ATOMIC_DATABASES=["default", "bank_a"])
    program = FanOut(journal=str(tmp_path / "journal"), name=name)

    outcome = contexts.run(context, program)

    assert (outcome.error, outcome.transactions) == (None, [None])
    backend = part.get_backend()
    for using in ALIASES:
        relay.relay(using)
    if CONTEXTS[context].is_rolled_back:
        assert backend.queue(name).stats().held == 0
        return
    attempt_next(backend, name, count=2)
    for using in ALIASES:
        sweep(backend, using=using)
    assert after.counts() == [(2, 0)]

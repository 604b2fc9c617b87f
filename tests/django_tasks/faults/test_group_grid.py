"""A group commits with the caller's transaction, wherever the code runs."""

import pytest

from coordination.models import TaskGroup
from coordination.queues.outbox import relay
from tests.support.contexts.catalog import CONTEXTS
from tests.support.contexts.jobs import start_celery
from tests.support.databases import ALIASES
from tests.support.django_tasks.fan_out_program import FanOut
from tests.support.django_tasks.follow_up_tasks import part, sweep
from tests.support.django_tasks.task_queues import attempt_next

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

NAMES = [name for name, context in CONTEXTS.items() if not context.abandoned_by]


@pytest.mark.cases(ci=3)
@pytest.mark.parametrize("context", NAMES)
@pytest.mark.parametrize("setup", ["plain", "pooled-ATOMIC_DATABASES"])
def test_group_commits_with_the_transaction(
    contexts, backend, name, after, tmp_path, context, setup
):
    is_in_celery = CONTEXTS[context].start_worker is start_celery
    tasks = backend("database") if is_in_celery else part.get_backend()
    if setup != "plain":
        contexts.configure(pooled=True, ATOMIC_DATABASES=["default", "bank_a"])
    program = FanOut(journal=str(tmp_path / "journal"), name=name)

    outcome = contexts.run(context, program)

    assert (outcome.error, outcome.transactions) == (None, [None])
    for using in ALIASES:
        relay.relay(using)
    if CONTEXTS[context].is_rolled_back:
        assert not TaskGroup.objects.exists()
        return
    attempt_next(tasks, name, count=2)
    for using in ALIASES:
        sweep(tasks, using=using)
    assert after.counts() == [(2, 0)]

"""The back office's tasks and schedules. `concord run` runs both."""

import time
from typing import Any

from coordination.django_tasks import periodic

# The demo runs on Django 5.2 and 6. A project imports from `django.tasks` or `django_tasks`.
from coordination.django_tasks.framework import TaskContext, task
from examples.bank.databases import ALIASES
from examples.bank.models import Account
from examples.bank.office.staged_errors import StagedError

SENDING_S = 1.5
"""Long enough to see the task running."""


@task
def send_receipt(email: str, *, invoice: str) -> str:
    """Pretend to mail a receipt."""
    time.sleep(SENDING_S)
    return f"{invoice} was sent to {email}"


@task
def send_reminder(email: str, *, invoice: str) -> str:
    """Pretend to remind a customer of an unpaid invoice."""
    return f"{email} was reminded of {invoice}"


@task(takes_context=True)
def print_contract(context: TaskContext[..., Any], email: str) -> str:
    """Fail on the only attempt that the queue allows, and succeed when an operator retries."""
    if not context.task_result.errors:
        raise StagedError("The printer is out of paper. Retry the task in the dashboard.")
    return f"the contract of {email} was printed"


@task(queue_name="partners", takes_context=True)
def fetch_credit_score(context: TaskContext[..., Any], email: str, *, is_busy: bool = True) -> int:
    """Pretend to ask a credit bureau. If that is busy, succeed only on the third attempt."""
    if is_busy and context.attempt < 3:
        raise StagedError("The credit bureau is busy. The task will be retried.")
    return 600 + len(email)


@periodic(every=60)
@task
def count_overdrafts() -> int:
    """Return the number of overdrawn accounts."""
    return sum(Account.objects.using(alias).filter(checking__lt=0).count() for alias in ALIASES)


@periodic(cron="0 4 * * *")
@task
def count_accounts() -> dict[str, int]:
    """Return the number of accounts in each database."""
    return {alias: Account.objects.using(alias).count() for alias in ALIASES}

"""An atomic consumer and an ATOMIC task that add a cent to several ledgers."""

import secrets

import pytest

from coordination import queue
from coordination.django_tasks.backend_options import worker_options
from coordination.django_tasks.framework import task
from coordination.django_tasks.heartbeats_and_pruning import ResultMaintainer
from coordination.django_tasks.task_handler import TaskHandler
from coordination.django_tasks.worker import run_worker
from coordination.queues.client.attempt import HandlerAttempt
from coordination.queues.client.handlers import FunctionHandler
from coordination.queues.core.attempt_rules import may_commit
from tests.support.transactions.block.writes import add
from tests.support.transactions.ledger import execute


def pay(attempt, aliases, failures):
    """Write, and then run this attempt's statement of `failures` in each database."""
    add(*aliases)
    if attempt <= len(failures):
        for using in reversed(aliases):
            execute(using, failures[attempt - 1])
    return "paid"


def pay_message(message):
    pay(message.attempts, *message.body)


@task(takes_context=True)
def pay_task(context, aliases, failures):
    return pay(context.attempt, aliases, failures)


class ConsumerJob:
    label = "pay_message"

    def __init__(self, name, inbox):
        self.inbox = inbox
        self.queue = queue(name, using="redis")
        self.handler = FunctionHandler(pay_message, atomic=inbox)

    def send(self, aliases, failures=()):
        self.queue.publish([list(aliases), list(failures)])

    def run_worker(self):
        self.queue.run(pay_message, atomic=self.inbox)

    def has_succeeded(self):
        return not self.queue.stats().held


class TaskJob:
    label = "pay_task"

    def __init__(self, name, inbox, backend):
        backend.options = backend.options | {"ATOMIC": inbox}
        self.name = name
        self.backend = backend
        self.queue = backend.queue(name)
        self.handler = TaskHandler(ResultMaintainer(backend.database), atomic=inbox)
        self.result = None

    def send(self, aliases, failures=()):
        self.result = pay_task.using(queue_name=self.name).enqueue(aliases, failures)

    def run_worker(self):
        run_worker(self.backend, {self.name: worker_options(self.backend)})

    def has_succeeded(self):
        self.result.refresh()
        return self.result.is_finished and self.result.return_value == "paid"


@pytest.fixture(params=["consumer", "task"])
def job_on(request, backend):
    """Return a function that makes each kind of job, with its inbox in a given database."""

    def make(inbox):
        name = secrets.token_hex(6)
        if request.param == "consumer":
            return ConsumerJob(name, inbox)
        return TaskJob(name, inbox, backend("database"))

    return make


def attempt(job, delivery):
    """Run the job's handler, and return whether a consumer would now ack the message."""
    running = HandlerAttempt(delivery)
    job.handler(running)
    return may_commit(running.progress.state)

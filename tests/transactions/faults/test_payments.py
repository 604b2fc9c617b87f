"""Every charge ends with an order or a refund, and never both.

A real HTTP provider loses and delays replies, while callers, workers and the sweeper are killed.
"""

import os
import random
import signal
import threading
from contextlib import closing, contextmanager, nullcontext, suppress

import psutil
import pytest

from tests.support.databases import ALIASES, empty
from tests.support.environment import database_urls
from tests.support.stack import WORKER, Stack
from tests.support.transactions import broker, ledger
from tests.support.transactions.payments import participants
from tests.support.transactions.payments.faults import ORDER, REFUND
from tests.support.transactions.payments.provider import running_provider
from tests.support.transactions.payments.shop import CALLERS, CASES, FORGOTTEN, FORMS, Case, Shop
from tests.support.transactions.saga_runs import by_workers

__all__ = ["participants"]

pytestmark = [pytest.mark.django_db(transaction=True, databases=ALIASES), pytest.mark.timeout(900)]
# A delayed reply occupies a process, and a compensation must find a free one meanwhile.
PAYMENT_WORKER = (
    *WORKER,
    "--queues",
    "bank.prepare,bank.finish,bank.decide",
    "--concurrency",
    str(CALLERS - 4),
    "-n",
    "payments@%h",
)


@pytest.fixture(scope="module")
def stack(servers, django_db_setup, django_db_blocker):
    """Provide a sweeper and a worker, which also take over the steps of a dead caller."""
    environment = {
        "DJANGO_SETTINGS_MODULE": "tests.support.transactions.payments.settings",
        "LOG_LEVEL": "ERROR",
    }
    stack = Stack(servers, os.environ | database_urls() | environment)
    try:
        stack.start("sweep")
        stack.run("worker", PAYMENT_WORKER)
        yield stack
    finally:
        stack.stop()
        broker.clear()
        with django_db_blocker.unblock():
            for using in ALIASES:
                empty(using)


@pytest.fixture
def shop(stack):
    with ledger.ledgers(), running_provider() as provider, closing(Shop(provider)) as shop:
        # Wait for the worker, whose start would otherwise use up the short deadlines.
        with by_workers(participants="payments.*"):
            shop.run([Case("saga step", "declined")])
        yield shop


@pytest.fixture(params=["inline", "celery"])
def route(request):
    with by_workers(participants="payments.*") if request.param == "celery" else nullcontext():
        yield request.param


@pytest.mark.cases(ci=1)
def test_every_charge_ends_with_an_order_or_a_refund(shop, route):
    def is_covered(checkout):
        return checkout.was_struck and shop.ending(checkout) == checkout.case.ending

    missed = shop.cover(CASES, is_covered)

    assert shop.violations() == []
    assert missed == []
    assert {shop.ending(checkout) for checkout in shop.checkouts} >= {ORDER, REFUND}
    assert any(each.caller in shop.provider.senders for each in shop.checkouts) == (
        route == "inline"
    )


def test_charge_is_forgotten_without_external(shop):
    def is_covered(checkout):
        return checkout.was_struck and shop.ending(checkout) == FORGOTTEN

    faults = ("every reply lost", "killed after the deadline", "error reply")
    cases = [Case(form, fault, is_external=False) for form in FORMS for fault in faults]

    assert shop.cover(cases, is_covered) == []
    # A worker that gets a repeated request late may still complete the order.
    assert shop.violations() == [
        (checkout, FORGOTTEN) for checkout in shop.checkouts if shop.ending(checkout) == FORGOTTEN
    ]


@pytest.mark.soak
@pytest.mark.usefixtures("route")
def test_no_charge_is_forgotten_while_whole_workers_and_sweepers_are_killed(shop, stack):
    with random_kills(stack) as killed:
        shop.run(random.choices(CASES, k=300))

    assert shop.violations() == []
    assert set(killed) == set(stack.names)
    assert {shop.ending(checkout) for checkout in shop.checkouts} >= {ORDER, REFUND}


@contextmanager
def random_kills(stack):
    """Kill the stack's programs in turn, at random times. Yield the list of their names."""
    killed = []
    stop = threading.Event()

    def kill():
        while not stop.wait(random.uniform(8, 16)):
            name = stack.names[len(killed) % len(stack.names)]
            if pid := stack.servers.pids().get(name):
                with suppress(psutil.NoSuchProcess):
                    psutil.Process(pid).send_signal(signal.SIGKILL)
                    killed.append(name)

    thread = threading.Thread(target=kill)
    thread.start()
    try:
        yield killed
    finally:
        stop.set()
        thread.join()

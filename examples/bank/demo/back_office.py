"""Enqueues the back office's tasks, so that the task list shows every status."""

from datetime import timedelta
from functools import partial
from itertools import count

from django.utils import timezone

from coordination.django_tasks import cancel
from examples.bank.demo.actors import Actor, survive_outage
from examples.bank.office import tasks

CUSTOMERS = ("ann", "bob", "chen", "dara", "emil", "fatima", "goran")
BETWEEN_INVOICES_S = 5.0
REMIND_AFTER = timedelta(minutes=15)
INVOICES_PER_PAYMENT = 4
INVOICES_PER_CREDIT_CHECK = 24
INVOICES_PER_BUSY_BUREAU = 4 * INVOICES_PER_CREDIT_CHECK
"""Health would report a task that fails in most of its attempts."""
CONTRACTS = 2
"""Each becomes a dead letter. They are too few to count as a problem."""


class BackOffice(Actor):
    """One thread that handles an invoice every few seconds."""

    def __init__(self) -> None:
        super().__init__([self._handle_invoices])

    def _handle_invoices(self) -> None:
        for number in count():
            survive_outage(partial(_handle_invoice, number))
            if self._stop.wait(BETWEEN_INVOICES_S):
                return


def _handle_invoice(number: int) -> None:
    email = f"{CUSTOMERS[number % len(CUSTOMERS)]}@example.com"
    invoice = f"INV-{1001 + number}"
    tasks.send_receipt.enqueue(email, invoice=invoice)
    remind_later = tasks.send_reminder.using(run_after=timezone.now() + REMIND_AFTER)
    reminder = remind_later.enqueue(email, invoice=invoice)
    if number % INVOICES_PER_PAYMENT == 0:
        cancel(reminder.id)
    if number % INVOICES_PER_CREDIT_CHECK == 0:
        tasks.fetch_credit_score.enqueue(email, is_busy=number % INVOICES_PER_BUSY_BUREAU == 0)
    if number < CONTRACTS:
        tasks.print_contract.enqueue(email)

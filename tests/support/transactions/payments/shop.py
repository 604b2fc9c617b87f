"""Runs checkouts, each in a caller's process of its own, and checks where the money has gone."""

import os
import signal
from dataclasses import dataclass
from functools import partial

from django.db import connections

from coordination import CoordinationError, TransactionAborted, distributed_transaction
from coordination.transactions.stores.tables import Transaction
from tests.support.runtime.forked_child import fork
from tests.support.transactions.ledger import execute
from tests.support.transactions.payments.faults import FAULTS, NO_CHARGE, ORDER, REFUND
from tests.support.transactions.payments.provider import AUTHORIZED, CHARGED, REFUNDED
from tests.support.waiting import until

CENTS = 10
FORGOTTEN = "forgotten charge"
#: The ending for each number of orders and each list of states at the provider.
ENDINGS = {
    (1, (CHARGED,)): ORDER,
    (0, (REFUNDED,)): REFUND,
    (0, ()): NO_CHARGE,
    (0, (CHARGED,)): FORGOTTEN,
    (0, (AUTHORIZED,)): FORGOTTEN,
}
#: Each caller connects to every database, and the server allows 200 connections.
CALLERS = 16
SHORT_DEADLINE_S = 4
LONG_DEADLINE_S = 100
#: A caller's exit status for the outcome that it has learned.
EXIT_STATUSES = {"committed": 10, "aborted": 11, None: 12}


@dataclass(frozen=True)
class Form:
    """A way to take a payment."""

    protocol: str
    step: str
    is_final: bool = False
    """Whether the payment cannot be undone, and so decides the outcome."""


FORMS = {
    "saga step": Form("saga", "charge"),
    "tcc": Form("2pc", "authorization"),
    "pivot": Form("saga", "final_charge", is_final=True),
    "last resource": Form("2pc", "final_charge", is_final=True),
}


@dataclass(frozen=True)
class Case:
    form: str
    fault: str
    is_external: bool = True

    @property
    def ending(self):
        """Return the ending that the fault is meant to cause, or None if it does not apply."""
        fault = FAULTS[self.fault]
        return fault.pivot_ending if FORMS[self.form].is_final else fault.ending


CASES = [case for fault in FAULTS for form in FORMS if (case := Case(form, fault)).ending]


@dataclass
class Checkout:
    case: Case
    number: int
    gid: str = ""
    caller: int = 0
    exit_status: int | None = None
    was_struck: bool = False


class Shop:
    def __init__(self, provider):
        self.provider = provider
        self.checkouts = []

    def cover(self, cases, is_covered):
        """Run the cases, and return those for which `is_covered` accepted no checkout.

        On a busy machine, a short deadline can pass before the provider is called. Such a case gets
        another checkout with more time. The earlier one stays in `checkouts`, to be checked too.
        """
        for factor in (1, 3, 9):
            covered = {each.case for each in self.run(cases, factor) if is_covered(each)}
            cases = [case for case in cases if case not in covered]
        return cases

    def run(self, cases, factor=1):
        """Run a checkout for each case, and return them when all transactions have ended."""
        started = []
        for case in cases:
            until(lambda: len(self._running()) < CALLERS, "a caller ends", within_s=120)
            started.append(self._start(case, factor))
        until(lambda: not self._running(), "every caller ends", within_s=120)
        unfinished = Transaction.objects.filter(ended_at=None).values_list("gid", flat=True)
        try:
            until(lambda: not unfinished.exists(), "every transaction ends", within_s=120)
        except AssertionError as error:
            error.add_note(f"Unfinished: {[each for each in started if each.gid in unfinished]}")
            raise
        return started

    def ending(self, checkout):
        """Compare the shop's orders with the provider's payments."""
        orders = -_balance("bank_a", checkout.number) // CENTS
        states = tuple(self.provider.states(checkout.number))
        return ENDINGS.get((orders, states), f"{orders} orders and the payments {states}")

    def violations(self):
        """Return each checkout that breaks a guarantee, with what is wrong."""
        return [(each, wrong) for each in self.checkouts for wrong in self._violations(each)]

    def close(self):
        for checkout in self._running():
            os.kill(checkout.caller, signal.SIGKILL)
            os.waitpid(checkout.caller, 0)

    def _violations(self, checkout):
        ending = self.ending(checkout)
        row = Transaction.objects.filter(gid=checkout.gid).first()
        outcome = row.outcome if row else "aborted"
        if ending not in (ORDER, REFUND, NO_CHARGE):
            yield ending
        if (ending == ORDER) != (outcome == "committed"):
            yield f"{outcome}, but the ending is {ending!r}"
        if row and row.heuristic:
            yield f"heuristic: {row.heuristic}"
        if _balance("bank_b", checkout.number) != CENTS * (ending == ORDER):
            yield "the payment's own database disagrees"
        if str(checkout.number) in self.provider.overlaps:
            yield "refunded while the action was running"
        if checkout.exit_status not in (EXIT_STATUSES[outcome], EXIT_STATUSES[None], -9):
            yield f"{outcome}, but the caller's exit status disagrees"

    def _start(self, case, factor):
        checkout = Checkout(case, number=len(self.checkouts) + 2)  # the ledgers have an account 1
        self.provider.faults[str(checkout.number)] = partial(FAULTS[case.fault].handle, checkout)
        tx = self._transaction(checkout, factor)
        checkout.gid = tx.gid
        connections.close_all()
        checkout.caller = fork(lambda: os._exit(EXIT_STATUSES[_commit(tx)]))
        self.checkouts.append(checkout)
        return checkout

    def _transaction(self, checkout, factor):
        form = FORMS[checkout.case.form]
        fault = FAULTS[checkout.case.fault]
        deadline_s = SHORT_DEADLINE_S * factor if fault.outlasts_deadline else LONG_DEADLINE_S
        tx = distributed_transaction("checkout", protocol=form.protocol, deadline=deadline_s)
        amount = {"account": checkout.number, "cents": CENTS}
        order = partial(tx.enlist, "payments.order", is_sold_out=fault.is_sold_out, **amount)
        prefix = "payments" if checkout.case.is_external else "payments.plain"
        terminal = self.provider.terminal(checkout.number, timeout_s=fault.timeout_s)
        pay = partial(tx.enlist, f"{prefix}.{form.step}", terminal=terminal, **amount)
        if form.is_final:
            order()
            pay(pivot=form.protocol == "saga")
        else:
            pay()
            order()
        return tx

    def _running(self):
        """Reap the callers that have ended, and return the other checkouts."""
        for checkout in self.checkouts:
            if checkout.exit_status is None:
                pid, status = os.waitpid(checkout.caller, os.WNOHANG)
                checkout.exit_status = os.waitstatus_to_exitcode(status) if pid else None
        return [checkout for checkout in self.checkouts if checkout.exit_status is None]


def _commit(tx):
    """Return the outcome that the caller learns, or None."""
    try:
        with tx:
            pass
    except TransactionAborted:
        return "aborted"
    except CoordinationError:
        return None
    return "committed"


def _balance(using, account):
    return execute(using, "SELECT coalesce(sum(amount), 0) FROM ledger WHERE id = %s", account)[0][
        0
    ]

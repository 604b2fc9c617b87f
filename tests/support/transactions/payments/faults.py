"""What can go wrong with a payment. Each fault gets the checkout and a call to the provider.

A fault returns the status of the reply, or None to lose it. It sets `checkout.was_struck` once it
has really happened.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus

import psutil

from tests.support.transactions.payments.provider import ACTIONS
from tests.support.waiting import until

ORDER, REFUND, NO_CHARGE = "order", "refund", "no charge"
#: How long an action goes on after the deadline. The sweeper aborts and tries to undo it meanwhile.
OVERRUN_S = 3


@dataclass(frozen=True)
class Fault:
    strike: Callable
    ending: str
    """How a step that can be undone ends, if the machine is fast enough."""
    pivot_ending: str | None = ORDER
    """The same for a step that cannot be undone, or None if the fault does not apply to it."""
    outlasts_deadline: bool = False
    timeout_s: float = 120
    is_sold_out: bool = False
    """Whether the order's step votes no after the payment."""
    is_after_decision: bool = False
    """Whether it strikes the refund or capture, instead of the action."""

    def handle(self, checkout, call):
        is_target = (call.verb in ACTIONS) != self.is_after_decision
        return self.strike(checkout, call) if is_target else call.apply()


def first_call(strike):
    """Limit a fault to the first attempt."""
    return lambda checkout, call: strike(checkout, call) if call.is_first else call.apply()


def until_deadline(strike):
    """Limit a fault to the attempts before the deadline. Only a pivot has later ones."""

    def limited(checkout, call):
        is_over = time.time() > call.payment.deadline + 1
        return call.apply() if is_over else strike(checkout, call)

    return limited


def lose_reply(checkout, call):
    call.apply()
    checkout.was_struck = True


def reply_with_error(checkout, call):
    """Fail a resent request too, unless the step is repeated until it succeeds."""
    if checkout.case.is_external and checkout.case.ending == ORDER and not call.is_first:
        return call.apply()
    lose_reply(checkout, call)
    return HTTPStatus.BAD_GATEWAY


def decline(checkout, call):
    checkout.was_struck = True
    return HTTPStatus.PAYMENT_REQUIRED


def reply_after_timeout(checkout, call):
    status = call.apply()
    with suppress(TimeoutError):
        checkout.was_struck |= call.connection.recv(1) == b""
    return status


def reply_after_deadline(checkout, call):
    status = call.apply()
    _overrun(call)
    checkout.was_struck = call.provider.is_action_running(call.key)
    return status


def delay_request(checkout, call):
    """Apply the request only after a refund or a later attempt has overtaken it."""
    until(lambda: call.payment.state or call.provider.closing.is_set(), within_s=600)
    checkout.was_struck = True
    return call.apply()


def kill_sender(checkout, call):
    """Kill the caller, worker or sweeper that waits for this reply."""
    call.apply()
    checkout.was_struck = _kill(call.pid)


def kill_sender_after_deadline(checkout, call):
    call.apply()
    _overrun(call)
    checkout.was_struck = _kill(call.pid)


def kill_caller(checkout, call):
    """Kill the process that began the transaction, which may be waiting for a worker."""
    status = call.apply()
    checkout.was_struck = _kill(until(lambda: checkout.caller))
    return status


def _overrun(call):
    call.provider.closing.wait(call.payment.deadline + OVERRUN_S - time.time())


def _kill(pid):
    """Send SIGKILL to a process that this test has started. Return whether it was alive."""
    with suppress(psutil.NoSuchProcess):
        process = psutil.Process(pid)
        if psutil.Process() in process.parents() and process.status() != psutil.STATUS_ZOMBIE:
            process.kill()
            return True
    return False


FAULTS = {
    "late reply": Fault(first_call(reply_after_deadline), REFUND, outlasts_deadline=True),
    "killed after the deadline": Fault(
        first_call(kill_sender_after_deadline), REFUND, outlasts_deadline=True
    ),
    "every reply lost": Fault(until_deadline(lose_reply), REFUND, outlasts_deadline=True),
    "requests overtaken": Fault(
        until_deadline(delay_request), NO_CHARGE, outlasts_deadline=True, timeout_s=1
    ),
    "killed": Fault(first_call(kill_sender), ORDER),
    "killed, then sold out": Fault(first_call(kill_sender), REFUND, None, is_sold_out=True),
    "caller killed": Fault(first_call(kill_caller), ORDER),
    "one reply lost": Fault(first_call(lose_reply), ORDER),
    "timeout": Fault(first_call(reply_after_timeout), ORDER, timeout_s=1),
    "error reply": Fault(reply_with_error, REFUND),
    "declined": Fault(decline, NO_CHARGE, NO_CHARGE),
    "refund's reply lost": Fault(
        first_call(lose_reply), REFUND, None, is_sold_out=True, is_after_decision=True
    ),
    "killed in the refund": Fault(
        first_call(kill_sender), REFUND, None, is_sold_out=True, is_after_decision=True
    ),
}

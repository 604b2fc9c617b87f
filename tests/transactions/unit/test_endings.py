"""The reason of an abort shows whether it was deliberate, and its line quotes no value."""

import pytest

from coordination.connections.database_errors import StatementError
from coordination.transactions.branches import one_phase, tcc
from coordination.transactions.branches.idempotency_barrier import ENDED_REASON
from coordination.transactions.branches.xa_attempt import describe_error
from coordination.transactions.core.endings import Ending, ending_of, with_vote
from coordination.transactions.endings.error_lines import of_reason
from coordination.transactions.recovery import dead_callers

FAILED_VOTES = [
    "KeyError: 'card'",
    "Timeout: no reply",
    "deadline 5 s passed before pay voted",
    describe_error(StatementError("could not extend file", sqlstate="53100")),
    "KeyError (message hidden, because encryption is on)",
    "Unknown participant 'pay'. Known: none.",
    "pay has been unavailable for 9 s (refused); a trial call is in progress",
    tcc.DEADLINE_REASON,
    tcc.LATE_REASON,
    one_phase.DEADLINE_REASON,
    ENDED_REASON,
    dead_callers.REASON,
]


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("pay voted no: card declined", Ending.REFUSED),
        ("pay voted no: Declined: no funds", Ending.REFUSED),
        (with_vote("pay voted no", ["not run, because x", "sold out"]), Ending.REFUSED),
        ("cancelled by its caller", Ending.REFUSED),
        ("deadline 5 s passed before pay voted", Ending.FAILED),
        ("concord.atomic:bank voted no: out of memory", Ending.FAILED),
        *((f"pay voted no: {vote}", Ending.FAILED) for vote in FAILED_VOTES),
    ],
)
def test_ending_of_an_abort(reason, expected):
    assert ending_of("aborted", reason, timed_out=False) is expected


@pytest.mark.parametrize(
    ("reason", "line"),
    [
        ("pay voted no: ValueError: ada@example.com", "pay voted no: ValueError"),
        ("pay2 voted no: order 17 exceeds 9.50", "pay2 voted no: order # exceeds #"),
        ("pay voted no: token=abc", "pay voted no: token=[redacted]"),
        ("concord.atomic:bank voted no: bad\nDETAIL: ada", "database 'bank' failed: bad"),
    ],
)
def test_line_of_an_abort(reason, line):
    assert of_reason(reason) == line


@pytest.mark.parametrize("name", ["Forbidden", "Http404", "gaierror", "KeyError"])
def test_every_exception_is_a_failure(name):
    error = type(name, (Exception,), {})("ada@example.com")
    reason = f"pay voted no: {describe_error(error)}"

    assert ending_of("aborted", reason, timed_out=False) is Ending.FAILED
    assert of_reason(reason) == f"pay voted no: {name}"

"""The counter model accepts exactly the histories that are possible."""

from math import inf

import pytest

from coordination.counters.core.change_rules import decide
from coordination.counters.core.types import (
    Bounds,
    ChangeStatus,
    CounterChange,
    CounterOperation,
    CounterReading,
)
from tests.support.linearizability.checker import (
    Linearizable,
    NotLinearizable,
    RecordedCall,
    check,
)
from tests.support.linearizability.counter_model import UNSEEN, CounterModel


def call(
    what: str, token: int | None, answer: str, began: float, ended: float = inf, process: str = "p"
) -> RecordedCall:
    return RecordedCall(
        process=process, what=what, token=token, answer=answer, began=began, ended=ended
    )


GOOD = {
    "one after the other": [
        call("add", 2, "2", 0, 1),
        call("compare_and_set 2", 5, "written", 2, 3),
        call("compare_and_set 2", 9, "mismatch", 4, 5),
        call("set", 3, "3", 6, 7),
        call("get", None, "3", 8, 9),
    ],
    "those at once in the order that their answers tell": [
        call("add", 1, "3", 0, 9),
        call("add", 2, "2", 1, 8),
        call("get", None, "2", 2, 7),
    ],
    "one that was never answered and applied": [
        call("add", 5, UNSEEN, 0),
        call("get", None, "5", 1, 2),
    ],
    "one that was never answered and not applied": [
        call("add", 5, UNSEEN, 0),
        call("get", None, "0", 1, 2),
        call("get", None, "0", 3, 4),
    ],
    "a bound that refuses": [call("add", -1, "exceeded", 0, 1), call("get", None, "0", 2, 3)],
}
PLANTED = {
    "an update is lost": [
        call("add", 1, "1", 0, 1),
        call("add", 1, "1", 2, 3),
    ],
    "an increment is doubled": [
        call("add", 1, "1", 0, 1),
        call("get", None, "2", 2, 3),
    ],
    "an acknowledged write is gone": [
        call("set", 4, "4", 0, 1),
        call("get", None, "0", 2, 3),
    ],
    "a read falls back behind another": [
        call("add", 1, UNSEEN, 0),
        call("get", None, "1", 1, 2),
        call("get", None, "0", 3, 4),
    ],
    "two compared with one value and both wrote": [
        call("compare_and_set 0", 1, "written", 0, 5, "a"),
        call("compare_and_set 0", 2, "written", 0, 5, "b"),
    ],
    "a mismatch wrote": [
        call("compare_and_set 7", 1, "mismatch", 0, 1),
        call("get", None, "1", 2, 3),
    ],
    "a mismatch that was none": [call("compare_and_set 0", 1, "mismatch", 0, 1)],
    "a bound was passed": [call("add", -1, "-1", 0, 1)],
    "a bound refused what it allows": [call("add", 1, "exceeded", 0, 1)],
}
MODEL = CounterModel(lowest=0, highest=100)


@pytest.mark.parametrize("what", GOOD)
def test_possible_history_is_accepted(what: str) -> None:
    assert isinstance(check(GOOD[what], MODEL), Linearizable)


@pytest.mark.parametrize("what", PLANTED)
def test_a_planted_violation_is_found(what: str) -> None:
    assert isinstance(check(PLANTED[what], MODEL), NotLinearizable)


def test_unknown_operation_is_an_error() -> None:
    with pytest.raises(ValueError, match="multiply"):
        check([call("multiply", 2, "0", 0, 1)], MODEL)


@pytest.mark.parametrize(
    ("change", "ending", "value"),
    [
        (CounterChange(CounterOperation.ADD, "i", 5), ChangeStatus.DONE, 9),
        (CounterChange(CounterOperation.ADD, "i", 7), ChangeStatus.EXCEEDED, 4),
        (CounterChange(CounterOperation.ADD, "i", -5), ChangeStatus.EXCEEDED, 4),
        (CounterChange(CounterOperation.SET, "i", 10), ChangeStatus.DONE, 10),
        (CounterChange(CounterOperation.SET, "i", 11), ChangeStatus.EXCEEDED, 4),
        (CounterChange(CounterOperation.COMPARE_AND_SET, "i", 6, 4), ChangeStatus.DONE, 6),
        (CounterChange(CounterOperation.COMPARE_AND_SET, "i", 6, 5), ChangeStatus.MISMATCH, 4),
        (CounterChange(CounterOperation.COMPARE_AND_SET, "i", 11, 4), ChangeStatus.EXCEEDED, 4),
        (CounterChange(CounterOperation.COMPARE_AND_SET, "i", 11, 5), ChangeStatus.MISMATCH, 4),
    ],
)
def test_only_a_successful_change_increments_the_version(
    change: CounterChange, ending: ChangeStatus, value: int
) -> None:
    answer = decide(Bounds(minimum=0, maximum=10), CounterReading(4, 2), change)

    assert answer[:4] == (ending, value, 3 if ending is ChangeStatus.DONE else 2, change.signature)

"""A model of how a correct counter behaves when it handles one call at a time.

The linearizability checker tests recorded concurrent calls against this model.
"""

from dataclasses import dataclass

from coordination.kernel.json_values import INTEGER_MAX
from tests.support.linearizability.checker import RecordedCall

UNSEEN = "?"
"""The result of a call whose response never arrived."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CounterModel:
    """The correct behaviour of a counter with a minimum and a maximum, one call at a time.

    A recorded call's `what` names its operation, and its `token` is the argument:

    - ``add``: `token` is the amount. The result is the new value or "exceeded".
    - ``set``: `token` is the value. The result is as for ``add``.
    - ``get``: the result is the value.
    - ``compare_and_set N``: N is the expected value and `token` is the new one. The result is
      "written", "mismatch" or "exceeded".
    """

    value: int = 0
    lowest: int = -INTEGER_MAX
    highest: int = INTEGER_MAX

    def initial(self) -> int:
        """Return the value before any write."""
        return self.value

    def apply(self, state: int, call: RecordedCall) -> int | None:
        """Return the counter's value after `call`, given the value `state` before it.

        Return None if a correct counter could not have given the call's recorded result.
        """
        operation, _, expected = call.what.partition(" ")
        if operation == "get":
            return state if call.answer in (str(state), UNSEEN) else None
        number = call.token or 0
        match operation:
            case "add":
                new, result = state + number, str(state + number)
            case "set":
                new, result = number, str(number)
            case "compare_and_set" if state == int(expected):
                new, result = number, "written"
            case "compare_and_set":
                return state if call.answer in ("mismatch", UNSEEN) else None
            case _:
                raise ValueError(f"the counter model has no operation {call.what!r}")
        if not self.lowest <= new <= self.highest:
            new, result = state, "exceeded"
        return new if call.answer in (result, UNSEEN) else None

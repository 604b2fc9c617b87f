"""The stored form of a step's result, and the references to results in arguments."""

import json
from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any

from coordination.exceptions import InvalidArgument, ResultUnavailable
from coordination.kernel import typed_values
from coordination.kernel.json_values import ARGUMENTS_SETTING, json_value
from coordination.kernel.text_sanitizer import storable

Returned = dict[str, Any]
"""What a participant's code gave back, as JSON.

It is `{}` for None, `{"value": ...}`, `{"error": text}` for a value that cannot be stored, or
`{"raised": class name}` with a no vote. Where None takes its place, the result is not known.
"""
ItemPath = Sequence[str | int]

REFERENCES = "concord.references"
"""The argument that lists a branch's references, each as {"at", "step", "item"}."""
_TEXT_CHARS_MAX = 500


@dataclass(slots=True)
class LocalResults:
    """What the caller's process has learned by running branches itself."""

    returned: dict[int, Returned] = field(default_factory=dict)
    """The results that no other attempt can change, by branch number."""
    refusals: dict[str, Exception | None] = field(default_factory=dict)
    """The exception behind each participant's no vote, or None if it raised none."""
    frees_thread: bool = False
    """Whether the caller is a worker that does not wait, so that a retry must not hold it."""


def encode(value: object, *, bytes_max: int) -> Returned:
    """Return the stored form of a return value. This never fails."""
    if value is None:
        return {}
    try:
        text = json_value(
            value, what="the result", bytes_max=bytes_max, setting=ARGUMENTS_SETTING, typed=True
        )
    except InvalidArgument as error:
        return {"error": storable(str(error))}
    except Exception as error:  # noqa: BLE001 - a lazy object runs the project's code
        return {"error": f"reading the value raised {type(error).__name__}."}
    return {"value": json.loads(text)}


def from_remote(reported: object, *, bytes_max: int) -> Returned | None:
    """Validate the result that another project or service has reported."""
    if not isinstance(reported, dict):
        return None
    for key in ("error", "raised"):
        if reported.get(key):
            return {key: storable(str(reported[key])[:_TEXT_CHARS_MAX])}
    return encode(typed_values.unwrap(reported.get("value")), bytes_max=bytes_max)


def decode(returned: Returned | None, *, step: str, item: ItemPath = ()) -> Any:
    """Return a copy of the result of `step`, or of an item of it. Raises ResultUnavailable."""
    if returned is None:
        raise ResultUnavailable(
            f"No result was recorded for {step}: it ran on an older release of Concord, its "
            "service sent none, or its database failed while it prepared."
        )
    if "error" in returned:
        raise ResultUnavailable(f"The result of {step} could not be stored: {returned['error']}")
    value = typed_values.unwrap(returned.get("value"))
    try:
        for key in item:
            value = value[key]
    except LookupError, TypeError:
        raise ResultUnavailable(
            f"The result of {step} has no item {subscripts(item)}. Check what the step returns."
        ) from None
    return deepcopy(value)


def subscripts(item: ItemPath) -> str:
    """Format a path as Python's subscripts."""
    return "".join(f"[{key!r}]" for key in item)


def sources(args: Mapping[str, Any]) -> tuple[int, ...]:
    """Return the numbers of the steps whose results the stored arguments refer to."""
    return tuple(sorted({reference["step"] for reference in args.get(REFERENCES, ())}))


def substitute(args: Mapping[str, Any], known: Mapping[int, Returned | None]) -> dict[str, Any]:
    """Return stored arguments with results in place of references. Raises ResultUnavailable."""
    values = typed_values.unwrap(deepcopy(args))
    for reference in values.pop(REFERENCES):
        *parents, last = reference["at"]
        container = values
        for key in parents:
            container = container[key]
        number = reference["step"]
        container[last] = decode(known.get(number), step=f"step {number}", item=reference["item"])
    stored: dict[str, Any] = typed_values.wrap(values)
    return stored

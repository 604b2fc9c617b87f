"""Rules for a queue's declaration: the options that are saved in the store on first use, and that
all processes must agree with.
"""

from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import Any

from coordination.exceptions import InvalidArgument
from coordination.queues.core.types import Declaration

DEAD_LETTER_SUFFIX = ".dlq"
OPTION_NAMES = {
    "visibility_ms": "visibility",
    "max_attempts": "max_attempts",
    "dead_letter": "dead_letter",
    "max_length": "max_length",
}
"""Maps each `Declaration` field to the name of its `queue()` option."""


def initial(name: str, given: Mapping[str, Any], *, defaults: Mapping[str, Any]) -> Declaration:
    """Build the options (`Declaration`) to save for a queue that is used for the first time.

    Args:
        name: the queue's name.
        given: the `Declaration` fields that the caller passed.
        defaults: `visibility_ms` and `max_attempts` from the settings.
    """
    # A dead-letter queue has no dead-letter queue itself: a message that fails there stays there.
    dead_letter = None if name.endswith(DEAD_LETTER_SUFFIX) else name + DEAD_LETTER_SUFFIX
    fields = {"dead_letter": dead_letter, "max_length": None, **defaults, **given}
    return Declaration(name=name, **fields)


def for_dead_letters(declared: Declaration) -> Declaration:
    """Return the options for the dead-letter queue of `declared`. It inherits the visibility
    timeout and `max_attempts`, and has no dead-letter queue itself.
    """
    assert declared.dead_letter is not None
    inherited = {"visibility_ms": declared.visibility_ms, "max_attempts": declared.max_attempts}
    return initial(declared.dead_letter, {"dead_letter": None}, defaults=inherited)


def require_match(declared: Declaration, given: Mapping[str, Any], *, store: str) -> Declaration:
    """Return the queue's saved options `declared` if the caller's options `given` match them.
    Raises InvalidArgument otherwise.
    """
    for field, value in given.items():
        current = getattr(declared, field)
        if current != value:
            option = OPTION_NAMES[field]
            raise InvalidArgument(
                f"Queue {declared.name!r} on {store!r} was declared with "
                f"{option}={_format_value(field, current)}, not {_format_value(field, value)}. "
                f"Omit {option}, or call redeclare() once to change it for all processes.",
                name=declared.name,
                store=store,
            )
    return declared


def with_changes(declared: Declaration, given: Mapping[str, Any]) -> Declaration:
    """Return a copy of the queue options `declared`, updated with the values in `given`."""
    return replace(declared, **given)


def to_fields(declared: Declaration) -> dict[str, Any]:
    """Return a queue's options as the dict that a store saves as JSON, without the queue's name."""
    fields = asdict(declared)
    del fields["name"]
    return fields


def from_fields(name: str, fields: Mapping[str, Any]) -> Declaration:
    """Build a queue's options from the saved dict, ignoring keys from newer Concord releases."""
    return Declaration(name=name, **{option: fields[option] for option in OPTION_NAMES})


def _format_value(field: str, value: Any) -> str:
    return f"{value / 1000:g}" if field == "visibility_ms" else repr(value)

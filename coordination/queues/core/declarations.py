"""Rules for a queue's options: what its store saves, and which value of each option applies.

An option takes the first of these values:

1. the one in the consumer's code, that is `@consumer` or the task backend's OPTIONS;
2. the one that `queue()` or `redeclare()` has saved;
3. the default, from the settings of the process that uses the queue.

The consumer's values never overwrite the saved ones. The package's README explains why.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from coordination.exceptions import InvalidArgument, StoreUnavailable
from coordination.kernel import storage_format
from coordination.queues.core.types import Declaration, SavedOptions

Fields = Mapping[str, Any]
"""Values of options, by the names of their `Declaration` fields."""

DEAD_LETTER_SUFFIX = ".dlq"
OPTION_NAMES = {
    "visibility_ms": "visibility",
    "max_attempts": "max_attempts",
    "dead_letter": "dead_letter",
    "max_length": "max_length",
    "backoff_ms": "backoff",
    "backoff_max_ms": "backoff_max",
}
"""Maps each `Declaration` field to the name of its `queue()` option."""
REQUIRED_FIELDS = ("visibility_ms", "max_attempts", "dead_letter", "max_length")
"""The fields that every saved declaration has."""
SETTING_FIELDS = ("visibility_ms", "max_attempts", "backoff_ms", "backoff_max_ms")
"""The fields whose default is a setting."""


def initial(
    name: str, given: Fields, *, defaults: Fields, in_code: Fields | None = None
) -> Declaration:
    """Build the declaration of a queue that is used for the first time.

    `given` holds the options passed to `queue()`. See `resolve` for the other arguments.
    """
    values = {**_fixed_defaults(name), **defaults, **(in_code or {})}
    unset = SavedOptions(
        values={field: values[field] for field in REQUIRED_FIELDS},
        is_set=dict.fromkeys(REQUIRED_FIELDS, False),
    )
    saved = with_consumer(with_changes(unset, given), in_code or {})
    return resolve(name, saved, defaults=defaults, in_code=in_code)


def resolve(
    name: str, saved: SavedOptions, *, defaults: Fields, in_code: Fields | None = None
) -> Declaration:
    """Return the options that apply to a queue.

    Args:
        name: the queue's name.
        saved: the options in the queue's store.
        defaults: the values of the settings.
        in_code: the consumer's options, or None if this process has not loaded that code.
    """
    if in_code is None:
        in_code = saved.consumer or {}
    chosen = {**_set_values(saved), **in_code}
    fields = {**saved.values, **_fixed_defaults(name), **defaults, **chosen}
    declared = Declaration(name=name, saved=saved, **fields)
    if "backoff_max_ms" not in chosen and declared.backoff_ms > declared.backoff_max_ms:
        # A default must not shorten the delay that was chosen for this queue.
        return replace(declared, backoff_max_ms=declared.backoff_ms)
    return declared


def for_dead_letters(declared: Declaration) -> Declaration:
    """Return the options for the dead-letter queue of `declared`. It inherits a saved visibility
    timeout and `max_attempts`, and has no dead-letter queue itself.
    """
    assert declared.dead_letter is not None
    current = {"visibility_ms": declared.visibility_ms, "max_attempts": declared.max_attempts}
    set_values = _set_values(declared.saved)
    inherited = {field: set_values[field] for field in current if field in set_values}
    return initial(declared.dead_letter, inherited | {"dead_letter": None}, defaults=current)


def with_given(declared: Declaration, given: Fields, *, in_code: Fields | None) -> SavedOptions:
    """Return the saved options, with those passed to `queue()` marked as set, so that they no
    longer follow the settings. A conflict changes nothing.
    """
    if conflicts(declared, given, in_code=in_code):
        return declared.saved
    return with_changes(declared.saved, _binding(declared, given, in_code))


def with_changes(saved: SavedOptions, given: Fields) -> SavedOptions:
    """Return `saved` with the `given` values set. None makes an option follow its setting again."""
    values = dict(saved.values)
    is_set = dict(saved.is_set)
    for field, value in given.items():
        is_set[field] = value is not None or field not in SETTING_FIELDS
        if is_set[field]:
            values[field] = value
    # Otherwise the options of a consumer that was deleted could never be changed.
    consumer = saved.consumer and {
        field: value for field, value in saved.consumer.items() if field not in given
    }
    return replace(saved, values=values, is_set=is_set, consumer=consumer)


def with_consumer(saved: SavedOptions, in_code: Fields) -> SavedOptions:
    """Return `saved` with these options in place of those of the previous consumer."""
    if not in_code and saved.consumer is None:
        return saved
    ever_in_code = tuple(sorted({*saved.ever_in_code, *in_code}))
    return replace(saved, consumer=dict(in_code), ever_in_code=ever_in_code)


def conflicts(declared: Declaration, given: Fields, *, in_code: Fields | None) -> list[str]:
    """Return the fields for which `queue()` was passed another value than the queue has."""
    values = declared.saved.values
    return [
        field
        for field, value in _binding(declared, given, in_code).items()
        # Accept an unset option's saved value too, or a changed setting would cause errors.
        if field in values and value not in (values[field], getattr(declared, field))
    ]


def require_match(
    declared: Declaration, given: Fields, *, store: str, in_code: Fields | None = None
) -> Declaration:
    """Return `declared`. Raises InvalidArgument if the options of `queue()` conflict with it."""
    for field in conflicts(declared, given, in_code=in_code):
        option = OPTION_NAMES[field]
        current = format_value(field, getattr(declared, field))
        raise InvalidArgument(
            f"Queue {declared.name!r} on {store!r} was declared with {option}={current}, not "
            f"{format_value(field, given[field])}. Omit {option}, pass it to the queue's "
            "@consumer, or call redeclare() once to change it for all processes.",
            name=declared.name,
            store=store,
        )
    return declared


def values_of(declared: Declaration) -> dict[str, Any]:
    """Return the value that applies for each option."""
    return {field: getattr(declared, field) for field in OPTION_NAMES}


def to_fields(declared: Declaration) -> dict[str, Any]:
    """Return the dict that a store saves as JSON."""
    saved = declared.saved
    fields = {field: getattr(declared, field) for field in REQUIRED_FIELDS}
    fields.update(saved.values, is_set=saved.is_set)
    if saved.consumer is not None:
        fields.update(consumer=saved.consumer, ever_in_code=saved.ever_in_code)
    return fields


def from_fields(fields: Mapping[str, Any]) -> SavedOptions:
    """Parse the dict that a store has saved, ignoring keys from newer Concord releases.

    Raises StoreUnavailable for an older format, as in a Redis that was restored from a backup.
    """
    values, is_set = _known(fields), fields.get("is_set", {})
    if not values.keys() <= is_set.keys():
        message = "A queue's saved options have an older storage format. Run manage.py migrate."
        raise StoreUnavailable(message, reason=storage_format.REASON)
    return SavedOptions(
        values=values,
        is_set=is_set,
        consumer=_known(fields["consumer"]) if "consumer" in fields else None,
        ever_in_code=tuple(fields.get("ever_in_code", ())),
    )


def format_value(field: str, value: Any) -> str:
    """Format a field's value as the argument of `queue()`."""
    return f"{value / 1000:.12g}" if field.endswith("_ms") else repr(value)


def _fixed_defaults(name: str) -> Fields:
    # A dead-letter queue has no dead-letter queue itself: a message that fails there stays there.
    dead_letter = None if name.endswith(DEAD_LETTER_SUFFIX) else name + DEAD_LETTER_SUFFIX
    return {"dead_letter": dead_letter, "max_length": None}


def _set_values(saved: SavedOptions) -> Fields:
    return {field: value for field, value in saved.values.items() if saved.is_set[field]}


def _binding(declared: Declaration, given: Fields, in_code: Fields | None) -> Fields:
    """Return the options of `queue()` that no version of the consumer's code has named.

    In a deploy or a rollback, publishers and their outbox rows may pass any version's values.
    """
    named = {*declared.saved.ever_in_code, *(in_code or ())}
    return {field: value for field, value in given.items() if field not in named}


def _known(fields: Mapping[str, Any]) -> Fields:
    return {field: fields[field] for field in OPTION_NAMES if field in fields}

"""Encrypts the arguments, return value, tracebacks and note in a task's row, bound to its id.

The task's name, its queue and the classes of its errors stay readable, for the dashboard's lists.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final

from coordination.django_tasks.tables import TaskRow
from coordination.exceptions import DecryptionFailed
from coordination.security import encryption

FIELDS: Final = ("call", "value", "errors", "progress")
"""The fields of `TaskRow` that hold encrypted values."""

Converter = Callable[[Any, str], Any]
"""A function that takes a stored value and its encryption context, and returns a new value."""


def converted(row: TaskRow, field: str, convert: Converter) -> Any:
    """Return the content of `field`, with `convert` applied to each part that encryption covers.

    Those parts are the task's arguments, its return value, its tracebacks and its progress note.
    """
    content, context = getattr(row, field), f"task:{row.pk}"
    if field == "call":
        return converted_call(row.pk, content, convert)
    if field == "errors":
        context += ":traceback"
        return [each | {"traceback": convert(each["traceback"], context)} for each in content]
    if field == "value" and content is not None:
        return convert(content, f"{context}:value")
    if field == "progress" and content is not None:
        return content | {"note": convert(content["note"], f"{context}:note")}
    return content


def converted_call(id_: str, call: Mapping[str, Any], convert: Converter) -> dict[str, Any]:
    """Return a task's call with `convert` applied to its arguments."""
    names = call.keys() & {"args", "kwargs"}
    return {**call, **{name: convert(call[name], f"task:{id_}:{name}") for name in names}}


def with_current_key(stored: Any, context: str) -> Any:
    """Return `stored` encrypted with the current key, or as plaintext if encryption is off.

    `stored` may be plaintext or encrypted. If it cannot be decrypted, it is returned unchanged.
    """
    if encryption.key_id_of(stored) != encryption.current_key_id():
        with suppress(DecryptionFailed):
            return encryption.encrypt_json(encryption.decrypt_json(stored, context), context)
    return stored


def clear_or_placeholder(stored: Any, context: str) -> Any:
    """Return the decrypted value, or a placeholder text that says why it cannot be decrypted."""
    try:
        return encryption.decrypt_json(stored, context)
    except DecryptionFailed as error:
        return encryption.placeholder(error)


def decrypt_for_display(row: TaskRow) -> None:
    """Decrypt the row's values in place, with a placeholder for any that cannot be decrypted.

    Never save the row afterwards: that would overwrite the encrypted values in the database.
    """
    for field in FIELDS:
        setattr(row, field, converted(row, field, clear_or_placeholder))

"""Names the contexts to which a transaction's encrypted values are bound, and shows such values.

The values are participant arguments and results, and the signatures of `then` and `after_commit`.
"""

from collections.abc import Mapping
from typing import Any

from coordination.exceptions import DecryptionFailed
from coordination.kernel import typed_values
from coordination.security import encryption
from coordination.transactions.core.results import REFERENCES, Returned


def arguments_context(gid: str, participant: str) -> str:
    """Return the encryption context: the label that ties encrypted arguments to their branch.

    It uses the participant's name instead of the branch's number, because a branch of a nested
    transaction has no number until it is stored.
    """
    return f"transaction:{gid}:{participant}"


def then_context(gid: str) -> str:
    """Return the encryption context: the label that ties a `then` task to its transaction."""
    return f"then:{gid}"


def after_commit_context(branch_gid: str) -> str:
    """Return the encryption context: the label that ties `after_commit` tasks to their branch."""
    return f"after_commit:{branch_gid}"


def result_context(gid: str, seq: int) -> str:
    """Return the encryption context: the label that ties a result to its branch."""
    return f"result:{gid}:{seq}"


def encrypt_result(gid: str, seq: int, returned: Returned | None) -> Any:
    """Return a result as it is stored. That of a step that returned nothing is not encrypted."""
    return returned and encryption.encrypt_json(returned, result_context(gid, seq))


def decrypt_result(gid: str, seq: int, stored: Any) -> Returned | None:
    """Reverse `encrypt_result`. Raises DecryptionFailed."""
    returned: Returned | None = encryption.decrypt_json(stored, result_context(gid, seq))
    return returned


def encrypt_arguments(gid: str, participant: str, args: Mapping[str, Any]) -> Any:
    """Return a branch's arguments as they are stored.

    Arguments with references are put into an array. SQL recognizes that in spite of encryption,
    and no older release can call a participant with it.
    """
    stored = encryption.encrypt_json(args, arguments_context(gid, participant))
    return [REFERENCES, stored] if REFERENCES in args else stored


def without_marker(stored: Any) -> Any:
    """Return stored arguments without the array of `encrypt_arguments`."""
    return stored[-1] if isinstance(stored, list) and stored[:1] == [REFERENCES] else stored


def display_result(gid: str, seq: int, stored: Any) -> Returned:
    """Return a branch's result as plain JSON, or a text that says why it cannot be decrypted."""
    returned = _display(stored or {}, result_context(gid, seq))
    if isinstance(returned, str):
        return {"value": returned}
    return {key: typed_values.without_types(value) for key, value in returned.items()}


def display_arguments(gid: str, participant: str, stored: Any) -> Any:
    """Return a branch's arguments, or a text that says why they cannot be decrypted."""
    args = _display(without_marker(stored), arguments_context(gid, participant))
    if isinstance(args, dict):  # each reference has a label in its own position
        return {name: value for name, value in args.items() if name != REFERENCES}
    return args


def display_then(gid: str, stored: Any) -> Any:
    """Return a transaction's `then` signature, or a text that says why it cannot be decrypted."""
    return _display(stored, then_context(gid))


def _display(stored: Any, context: str) -> Any:
    try:
        return encryption.decrypt_json(stored, context)
    except DecryptionFailed as error:
        return encryption.placeholder(error)

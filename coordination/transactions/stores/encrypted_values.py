"""Names the contexts to which a transaction's encrypted values are bound, and shows such values.

The values are participant arguments, the `then` signature and `ctx.after_commit()` signatures.
"""

from typing import Any

from coordination.exceptions import DecryptionFailed
from coordination.security import encryption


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


def display_arguments(gid: str, participant: str, stored: Any) -> Any:
    """Return a branch's arguments, or a text that says why they cannot be decrypted."""
    return _display(stored, arguments_context(gid, participant))


def display_then(gid: str, stored: Any) -> Any:
    """Return a transaction's `then` signature, or a text that says why it cannot be decrypted."""
    return _display(stored, then_context(gid))


def _display(stored: Any, context: str) -> Any:
    try:
        return encryption.decrypt_json(stored, context)
    except DecryptionFailed as error:
        return encryption.placeholder(error)

"""Ids that are the same in each run of a message, so that a rerun repeats no successor."""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

_MEMBERS: Final = ("tasks", "header", "body")
"""The `kwargs` in which a chain, group or chord has its signatures."""


def derive(seed: str, name: object) -> str:
    """Return 32 hexadecimal digits."""
    return blake2b(f"{seed}\n{name}".encode(errors="replace"), digest_size=16).hexdigest()


def name_callbacks(signatures: Any, seed: str) -> None:
    """Give an id to each task and group that has none, in a signature or a list of them."""
    if isinstance(signatures, list | tuple):
        for number, signature in enumerate(signatures):
            name_callbacks(signature, derive(seed, number))
        return
    if not isinstance(signatures, Mapping) or not isinstance(signatures.get("options"), dict):
        return
    kind = signatures.get("subtask_type")
    if kind in (None, "group") and not signatures["options"].get("task_id"):
        signatures["options"]["task_id"] = _with_hyphens(derive(seed, "id"))
    for member in _MEMBERS if kind else ():
        name_callbacks(signatures["kwargs"].get(member), derive(seed, member))


def _with_hyphens(digits: str) -> str:
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))

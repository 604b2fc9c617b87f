"""Recognizes Concord's prepared transactions, whichever way their commit is decided."""

from coordination.kernel.transaction_ids import parse_branch_gid
from coordination.transactions.core import branch_names


def gid_of(text: str) -> str | None:
    """Return the gid in a prepared transaction's name, or None if the name is not Concord's."""
    if (name := branch_names.parse(text)) is not None:
        return name.gid
    parsed = parse_branch_gid(text)
    return None if parsed is None else parsed[0]

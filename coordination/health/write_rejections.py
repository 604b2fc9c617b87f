"""Recognizes the errors of a server that responds, but rejects writes."""

from coordination.health.server_faults import DENIAL, ServerState, fault_of


def is_denial(error: str) -> bool:
    """Return whether the error says that the account lacks a permission."""
    return fault_of(error) is DENIAL


def is_write_rejection(error: str) -> bool:
    """Return whether the error says that the server is full or read-only, or denies a write."""
    return fault_of(error).state is ServerState.REJECTS_WRITES

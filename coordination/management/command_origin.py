"""Describes the command line as the origin of interventions, for the audit log."""

import os
from contextlib import AbstractContextManager

from coordination.runtime.process_identity import identity
from coordination.security.audit.api import origin


def command_origin() -> AbstractContextManager[None]:
    """Return a context in which the audit log records actions as coming from the command line.

    The logged address names this host and process, and the SSH client and sudo user, if any.
    """
    address = identity()
    if client := os.environ.get("SSH_CLIENT", "").partition(" ")[0]:
        address += f", ssh from {client}"
    if user := os.environ.get("SUDO_USER"):
        address += f", sudo by {user}"
    return origin("command", address=address)

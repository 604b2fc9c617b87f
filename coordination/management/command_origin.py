"""Describes the command line as the origin of interventions, for the audit log."""

import os
from contextlib import AbstractContextManager

from coordination.audit.api import origin
from coordination.runtime.process_identity import identity


def command_origin() -> AbstractContextManager[None]:
    """Record this host and process as the address, with the SSH client and sudo user, if any."""
    address = identity()
    if client := os.environ.get("SSH_CLIENT", "").partition(" ")[0]:
        address += f", ssh from {client}"
    if user := os.environ.get("SUDO_USER"):
        address += f", sudo by {user}"
    return origin("command", address=address)

"""Decides whether child processes are forked or start as new interpreters."""

import sys


def may_fork() -> bool:
    """Return whether this system can fork a process that has loaded a project.

    On macOS, system libraries crash in such a fork, for example when libpq looks for Kerberos
    credentials or urllib for a proxy.
    """
    return sys.platform == "linux"

"""The system account that a private server runs as.

Servers started by an ordinary user run as that user. Servers started by root switch to the
package's account, or to ``nobody``: PostgreSQL refuses to run as root, and no account is ever
created.
"""

import os
import pwd
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Account:
    """A system account that a server switches to."""

    uid: int
    gid: int

    def chown(self, path: Path) -> None:
        """Make this account the owner of ``path`` and everything in it."""
        os.chown(path, self.uid, self.gid)
        for entry in path.rglob("*") if path.is_dir() else ():
            os.chown(entry, self.uid, self.gid, follow_symlinks=False)


def account_for(*names: str) -> Account | None:
    """Return the first of ``names`` that exists, else ``nobody``; None when not running as root."""
    if os.geteuid() != 0:
        return None
    for name in (*names, "nobody"):
        try:
            entry = pwd.getpwnam(name)
        except KeyError:
            continue
        return Account(uid=entry.pw_uid, gid=entry.pw_gid)
    return Account(uid=65534, gid=65534)

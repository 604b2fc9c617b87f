"""The temporary data folder of one run.

Data is kept outside the checkout, because a server's account may not be able to read the checkout,
and a deep path would exceed the length limit of a socket path. The supervisor holds a lock on the
folder. An unlocked folder belongs to a killed run, and the next run removes it.
"""

import fcntl
import os
import shutil
import tempfile
from pathlib import Path

from config.servers.errors import ServerError

_PREFIX = "concord-"
_LOCK = "lock"
_MAX_PATH_LENGTH = 40
_FALLBACKS = ("/tmp", "/var/tmp", "/dev/shm")  # noqa: S108 - mkdtemp makes a private folder in it


class RunFolder:
    """A new temporary folder that stays locked until :meth:`remove` is called."""

    def __init__(self) -> None:
        parent = _parent_folder()
        _remove_abandoned(parent)
        self.path, self._lock = _locked_folder(parent)
        if os.geteuid() == 0:
            # Other accounts may traverse the folder but not list it. Each server owns its
            # subfolder.
            self.path.chmod(0o711)

    def folder(self, name: str) -> Path:
        """Return a private subfolder, creating it if necessary."""
        path = self.path / name
        path.mkdir(mode=0o700, exist_ok=True)
        return path

    def remove(self) -> None:
        """Remove the folder, then release its lock."""
        shutil.rmtree(self.path, ignore_errors=True)
        os.close(self._lock)


def _locked_folder(parent: Path) -> tuple[Path, int]:
    while True:
        path = Path(tempfile.mkdtemp(prefix=_PREFIX, dir=parent))
        lock = os.open(path / _LOCK, os.O_CREAT | os.O_RDWR | os.O_CLOEXEC, 0o600)
        fcntl.flock(lock, fcntl.LOCK_EX)
        if os.fstat(lock).st_nlink:
            return path, lock
        # Another run removed the folder as abandoned before it was locked here. Try again.
        os.close(lock)


def _parent_folder() -> Path:
    for parent in (tempfile.gettempdir(), *_FALLBACKS):
        path = Path(parent).resolve()
        if (
            len(str(path)) <= _MAX_PATH_LENGTH
            and os.access(path, os.W_OK | os.X_OK)
            and _traversable(path)
        ):
            return path
    raise ServerError("no short temporary folder is writable: set TMPDIR to one")


def _traversable(path: Path) -> bool:
    """Return whether a server's account can traverse the path, which matters only under root."""
    if os.geteuid() != 0:
        return True
    return all(folder.stat().st_mode & 0o001 for folder in (path, *path.parents))


def _remove_abandoned(parent: Path) -> None:
    for path in parent.glob(f"{_PREFIX}*"):
        try:
            if path.stat().st_uid != os.geteuid():
                continue
            lock = os.open(path / _LOCK, os.O_RDWR | os.O_CLOEXEC)
        except OSError:
            continue
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            continue
        else:
            shutil.rmtree(path, ignore_errors=True)
        finally:
            os.close(lock)

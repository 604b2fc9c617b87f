"""Private files of this checkout, kept in ``var/`` and readable only by their owner."""

import os
import secrets
from pathlib import Path

PRIVATE_FOLDER = Path(__file__).resolve().parent.parent / "var"


def private_folder() -> Path:
    """Return the private folder, creating it if necessary."""
    PRIVATE_FOLDER.mkdir(mode=0o700, exist_ok=True)
    return PRIVATE_FOLDER


def write_private(path: Path, text: str) -> None:
    """Replace the file atomically. Only its owner can read it, even while it is being written."""
    new = path.with_suffix(".new")
    new.unlink(missing_ok=True)
    with os.fdopen(os.open(new, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o600), "w") as file:
        file.write(text)
    new.replace(path)


def local_secret(name: str, *, size: int) -> str:
    """Return this checkout's secret `name`: `size` random bytes in base64.

    It is generated once, so that sessions and encrypted data survive a restart.
    """
    path = private_folder() / name
    if not path.exists():
        write_private(path, secrets.token_urlsafe(size))
    return path.read_text()

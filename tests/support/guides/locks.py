"""Checks for the locks guide."""

from pathlib import Path
from uuid import uuid4

import pytest

from coordination import Deadlock, lock


def check_names():
    for name in (7, uuid4(), Path("/srv/a b[1].csv")):
        with lock(name):
            assert lock(str(name)).acquire(wait=0) is None
    for name in ("report {final}.csv", " a", "a" * 201):
        with lock(name):
            assert lock(name).acquire(wait=0) is None


def check_lock_is_not_reentrant():
    with lock("nested"), pytest.raises(Deadlock), lock("nested", wait=60):
        pass

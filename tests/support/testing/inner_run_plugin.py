"""A plugin for the inner pytest run. It sets Django up on the outer run's databases, plus
SQLite.
"""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import django
import pytest
from django.conf import settings

django.setup(set_prefix=False)

from tests.support.transactions import branch_modes  # noqa: E402

SERVICES = json.loads(os.environ["PLANTED_SERVICES"])
"""Maps each name to [URL, database path]."""
FOLDER = Path(os.environ["PLANTED_FOLDER"])
KEYS = {"2026": "s" * 32}
settings.COORDINATION = settings.COORDINATION | {
    "HTTP_PARTICIPANTS": {
        f"far.{name}.*": {"URL": url, "KEYS": KEYS, "PLAIN_HTTP": True}
        for name, (url, _path) in SERVICES.items()
    }
}


@pytest.fixture(scope="session")
def lite() -> Iterator[None]:
    """The SQLite database, with a ledger table."""
    with branch_modes.sqlite(FOLDER):
        branch_modes.execute(
            branch_modes.LITE, "CREATE TABLE ledger (id int PRIMARY KEY, amount int)"
        )
        branch_modes.execute(branch_modes.LITE, "INSERT INTO ledger VALUES (1, 100)")
        yield

"""Tells the observers that a dashboard is open, so that they pass each change on at once."""

from typing import Final

from coordination.connections.django_db import database
from coordination.connections.django_db.database import Statement

ANNOUNCE_EVERY_S: Final = 10.0

HAS_VIEWER: Final = """EXISTS (
    SELECT FROM concord_cursor WHERE name = 'viewer' AND updated_at > now() - interval '25 s')"""
_ANNOUNCE: Final = """
INSERT INTO concord_cursor (name, seq, epoch) VALUES ('viewer', 0, '')
ON CONFLICT (name) DO UPDATE SET updated_at = clock_timestamp()
"""


def announce(using: str) -> None:
    """Record a viewer. Repeat this every `ANNOUNCE_EVERY_S`. Raises like `database.run`."""
    database.run(using, Statement(_ANNOUNCE))

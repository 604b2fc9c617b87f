"""Makes all blocks take the server connections of a transaction pooler in one order.

Django returns such a connection after each statement outside its `atomic()`, but a block keeps it
to its end. Blocks that use two databases in opposite orders could each fill the pool that the
others need. A block therefore first takes the earlier connections that it may need later.
"""

import math
from collections.abc import Hashable
from dataclasses import dataclass, field
from functools import partial
from types import FrameType
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections

from coordination.connections import psycopg_patches
from coordination.connections.django_db import early_connections, held_session, patches
from coordination.connections.django_db.errors import discard
from coordination.connections.django_db.pending_query import PendingQuery
from coordination.transactions.block import labels
from coordination.transactions.block.databases import BlockDatabase
from coordination.transactions.block.levels import Levels
from coordination.transactions.core import pool_order

SITES_MAX = 10_000


@dataclass(slots=True)
class _Site:
    """What the blocks of one place in the code have done."""

    uses: int = 0
    returned_to: set[str] = field(default_factory=set)
    """The databases that a block has first used after a later one."""


_sites: dict[Hashable, _Site] = {}
_is_behind_pooler: dict[str, bool] = {}


class PoolOrder:
    """The server connections of one block."""

    def __init__(self, levels: Levels, origin: FrameType | str | None) -> None:
        self._levels = levels
        self._origin = origin
        self._begun: list[str] = []

    def close(self) -> None:
        """Drop the reference to the caller's frame."""
        self._origin = None

    def before_begin(self, member: BlockDatabase) -> None:
        """Take the earlier connections, before this database's transaction takes its own."""
        alias = member.alias
        if alias in self._begun or not _note_pooler(member.connection):
            return
        order = sorted(connections.settings, key=lambda each: each != DEFAULT_DB_ALIAS)
        order = [each for each in order if self._levels.covers(each)]
        if len(_sites) >= SITES_MAX:
            _sites.clear()
        site = _sites.setdefault(_site_of(self._origin), _Site())
        if any(order.index(other) > order.index(alias) for other in self._begun):
            site.returned_to.add(alias)
        site.uses += not self._begun
        self._begun.append(alias)
        earlier = order[: order.index(alias)]
        for other in pool_order.to_take_first(
            [each for each in earlier if _is_behind_pooler.get(each, True)],
            named=[each.alias for each in self._levels.members.values() if each.is_named],
            returned_to=site.returned_to,
            uses=site.uses,
        ):
            if other not in self._begun:
                _hold(self._levels.member(other))


def _site_of(origin: FrameType | str | None) -> Hashable:
    """Return a block's name, or the function that has entered or is decorated with `atomic()`."""
    if not isinstance(origin, FrameType):
        return origin
    if origin.f_globals.get("__name__") == "contextlib":
        return labels.of_atomic(origin)
    return origin.f_code


def _note_pooler(connection: Any) -> bool:
    session = patches.session_of(connection)
    if connection.vendor != "postgresql" or session is None:
        return False
    # One of a pooler's random process ids in a thousand looks real.
    if not _is_behind_pooler.get(connection.alias):
        _is_behind_pooler[connection.alias] = held_session.seems_pooled(session)
    return _is_behind_pooler[connection.alias]


def _hold(member: BlockDatabase) -> None:
    connection = member.connection
    if connection.vendor != "postgresql" or member.is_in_test_case:
        return
    if not member.has_joined:
        attempt = partial(_begin_placeholder, connection)
        member.connect_early(partial(early_connections.take, connection, attempt))
    elif held_session.is_idle(connection) and _note_pooler(connection):
        PendingQuery(
            connection, psycopg_patches.begin_command(connection.connection).encode()
        ).results()


def _begin_placeholder(connection: Any, until: float) -> None:
    try:
        early_connections.connect(connection, until)
        if _note_pooler(connection):
            # A cursor from before the block cannot write in it unnoticed.
            query = PendingQuery(connection, b"BEGIN READ ONLY")
            query.results(until=None if until == math.inf else until)
    except BaseException:
        discard(connection)
        raise

"""Bootstraps the quorum of a project's test run, whose acceptors start empty."""

import secrets
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from django.db import connections

from coordination import registry, runtime
from coordination.connections import database_bans
from coordination.consensus.core.types import AcceptorInfo, QuorumMember, QuorumView
from coordination.consensus.stores.protocol import Acceptor
from coordination.exceptions import OutcomeUnknown, StoreUnavailable
from coordination.runtime import clock, isolated_run

_mutex = runtime.mutex()


def bootstrap_if_needed(acceptors: Sequence[Acceptor], *, until: float) -> None:
    """In a test run, start a new quorum unless a majority of the acceptors belongs to one.

    The others are wiped, because a database may have its state from an earlier run (`--keepdb`).
    Does nothing while an acceptor is down.
    """
    if isolated_run.current is None:
        return

    def left_ms() -> int:
        return max(1, int((until - clock.monotonic()) * 1000))

    with _mutex, suppress(StoreUnavailable, OutcomeUnknown):
        infos = {each.alias: each.read_info(deadline_ms=left_ms()) for each in acceptors}
        if _has_majority(infos) or any(map(_is_in_real_database, infos)):
            return
        aliases = sorted(infos)
        placeholder = QuorumView(0, tuple(QuorumMember(alias, "") for alias in aliases))
        view = QuorumView(1, tuple(QuorumMember(alias, secrets.token_hex(8)) for alias in aliases))
        for each in acceptors:
            incarnation = view.incarnation(each.alias)
            each.wipe(deadline_ms=left_ms())
            each.initialize(incarnation, placeholder, deadline_ms=left_ms())
            each.install_view(incarnation, view, deadline_ms=left_ms())


def _has_majority(infos: dict[str, AcceptorInfo]) -> bool:
    voters = Counter(
        info.view
        for alias, info in infos.items()
        if info.view and info.view.version and info.view.incarnation(alias) == info.incarnation
    )
    return any(count >= view.majority for view, count in voters.items())


def _is_in_real_database(alias: str) -> bool:
    using = registry.settings_of(alias).using
    return bool(using) and database_bans.is_real(connections.settings[using])

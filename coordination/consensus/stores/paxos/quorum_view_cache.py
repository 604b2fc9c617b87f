"""Cache the quorum's membership (`QuorumView`), and reload it when an acceptor has a newer one.

A stale copy is harmless, because each acceptor rejects requests that carry a membership version
other than its own.
"""

from collections.abc import Sequence

from coordination.consensus.core.types import AcceptorInfo, QuorumView
from coordination.consensus.stores.paxos import isolated_quorum
from coordination.consensus.stores.paxos.broadcast import Broadcast, format_errors
from coordination.consensus.stores.protocol import Acceptor
from coordination.exceptions import CoordinationError, StoreUnavailable
from coordination.runtime import clock, isolated_run

GRACE_S = 0.05
"""Extra seconds to wait for the remaining acceptors when reloading the quorum's membership.

The wait applies if a majority has replied, but a newer membership version than theirs is known to
exist.
"""
_NEVER_BOOTSTRAPPED = "they were never bootstrapped. Run `manage.py concord acceptors --bootstrap`"
_PARTLY_BOOTSTRAPPED = (
    "their bootstrap did not finish. Run `manage.py concord acceptors --bootstrap` again"
)


class QuorumViewCache:
    """This process's cached copy of one quorum's membership."""

    def __init__(self, acceptors: Sequence[Acceptor]) -> None:
        self._acceptors = tuple(acceptors)
        self._view: QuorumView | None = None
        self._highest_version = 0
        """The highest membership version that any acceptor has reported."""
        self._is_bootstrap_checked = False

    def current(self, *, until: float) -> QuorumView:
        """Return the cached quorum membership, or load it from the acceptors.

        Raises StoreUnavailable if no acceptor has one.
        """
        view = self._view
        # In a test run, a flush empties an acceptor, and a forked worker has other acceptors.
        return self._load(until) if view is None or isolated_run.current else view

    def require_bootstrap(self, *, until: float) -> None:
        """Raise StoreUnavailable if the acceptors reply that they are not bootstrapped.

        After any other result, later calls ask nothing, so an outage does not delay each of them.
        """
        if self._is_bootstrap_checked:
            return
        try:
            self.current(until=until)
        except StoreUnavailable as error:
            if error.reason in (_NEVER_BOOTSTRAPPED, _PARTLY_BOOTSTRAPPED):
                raise
        self._is_bootstrap_checked = True

    def reload(self, *, until: float) -> QuorumView:
        """Reload the quorum's membership from the acceptors. Raises StoreUnavailable."""
        return self._load(until)

    def remember(self, view: QuorumView) -> None:
        """Cache a quorum membership that is installed on a majority of the acceptors."""
        self._view = view

    def invalidate(self, view: QuorumView, *, later: int = 0) -> None:
        """Drop `view` from the cache, so that the quorum's membership is reloaded on next use.

        Call this when a request that used `view` has failed, or when an acceptor has reported a
        newer membership version (`later`).
        """
        self._highest_version = max(self._highest_version, later)
        # There is no mutex, because another thread could hold it during a fork. A race only costs
        # one extra reload.
        if self._view is view:
            self._view = None

    def _load(self, until: float) -> QuorumView:
        isolated_quorum.bootstrap_if_needed(self._acceptors, until=until)
        latest: QuorumView | None = None
        errors: dict[str, str] = {}
        responses, self._highest_version = 0, max(1, self._highest_version)
        broadcast = Broadcast(self._acceptors, _read_info, until=until)
        for response in broadcast:
            if isinstance(response.result, CoordinationError):
                errors[response.alias] = str(response.result)
                continue
            responses += 1
            view = response.result.view
            if view is None:
                errors[response.alias] = "it is not initialized"
            elif latest is None or view.version > latest.version:
                latest = view
            if latest is not None and responses >= latest.majority:
                if latest.version >= self._highest_version:
                    break
                # The acceptor with the newer membership may be frozen, and the others can still
                # decide.
                broadcast.until = min(broadcast.until, clock.monotonic() + GRACE_S)
        if latest is None or latest.version == 0:
            self._raise_unavailable(errors, bootstrapping=latest is not None)
        assert latest is not None
        self._require_same_members(latest)
        self._view = latest
        return latest

    def _raise_unavailable(self, errors: dict[str, str], *, bootstrapping: bool) -> None:
        if bootstrapping:
            reason = _PARTLY_BOOTSTRAPPED
        elif len(errors) == len(self._acceptors) and all(
            reason == "it is not initialized" for reason in errors.values()
        ):
            reason = _NEVER_BOOTSTRAPPED
        else:
            reason = format_errors(errors)
        raise StoreUnavailable(
            "Cannot read or write registers (write-once values), because the stores that hold "
            f"them (the Paxos acceptors) are not available: {reason}.",
            reason=reason,
        )

    def _require_same_members(self, view: QuorumView) -> None:
        configured = sorted(acceptor.alias for acceptor in self._acceptors)
        bootstrapped = sorted(member.alias for member in view.members)
        if configured != bootstrapped:
            # Majorities of different member lists need not overlap.
            raise StoreUnavailable(
                f"The quorum was bootstrapped with {', '.join(bootstrapped)}, but "
                f"COORDINATION['CONSENSUS'] lists {', '.join(configured)}. Restore the original "
                "list of acceptors.",
                reason="other members",
            )


def _read_info(acceptor: Acceptor, deadline_ms: int) -> AcceptorInfo:
    return acceptor.read_info(deadline_ms=deadline_ms)

"""Decides from the results of a server's probes whether it is down. Pure."""

from dataclasses import dataclass, replace
from typing import Any, Final, Self

CONFIRM_S: Final = 3.0
"""How long a server that worked must fail, in at least two attempts, to count as down."""
CURRENT_S: Final = 15.0
"""How long the result of a successful probe is used while later ones fail or are pending."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeHistory:
    """The results of one server's probes so far. Times are monotonic seconds."""

    result: Any = None
    succeeded_at: float = float("-inf")
    failures: int = 0
    """The number of attempts that failed since the last success."""
    failing_since: float = 0.0
    error: str = ""
    is_down: bool = False

    def after_success(self, result: Any, now: float) -> Self:
        """Return the history after a successful attempt."""
        return type(self)(result=result, succeeded_at=now)

    def after_failure(self, error: str, started_at: float, now: float) -> Self:
        """Return the history after an attempt that began at `started_at` has failed.

        One failure may be this process's own: it was suspended, or its connection was stale.
        Without a recent success to go by, either a second failure or a timeout is enough.
        """
        since = self.failing_since if self.failures else started_at
        signs = (self.failures > 0, now - since >= CONFIRM_S)
        is_down = all(signs) if self.is_current(since) else any(signs)
        return replace(
            self,
            failures=self.failures + 1,
            failing_since=since,
            error=error,
            is_down=self.is_down or is_down,
        )

    def is_current(self, now: float) -> bool:
        """Return whether `result` can be used."""
        return not self.is_down and now - self.succeeded_at < CURRENT_S

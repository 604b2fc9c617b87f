"""Decides from the results of a server's health checks whether it is down. Does no I/O."""

from dataclasses import dataclass, replace
from typing import Any, Final, Self

CONFIRM_S: Final = 3.0
"""A server that worked recently counts as down once checks have failed twice and for this long."""
LOADING_S: Final = 7.0
"""The same for a Redis that is restarting. After a longer time, its heartbeats would look stale."""
CURRENT_S: Final = 15.0
"""How long a successful check's result stays in use while later checks fail or are pending."""
ERROR_CHARS_MAX: Final = 600
"""Enough for an error that lists an attempt for each of a host's addresses."""


def error_summary(error: Exception) -> str:
    """Return the error of a server's check as one line."""
    text = getattr(error, "reason", None) or str(error) or type(error).__name__
    return " ".join(str(text).split())[:ERROR_CHARS_MAX]


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeHistory:
    """The results of one server's health checks so far. Times are monotonic seconds."""

    result: Any = None
    succeeded_at: float = float("-inf")
    failures: int = 0
    """The number of attempts that failed since the last success."""
    failing_since: float = 0.0
    error: str = ""
    is_down: bool = False
    current_s: float = CURRENT_S

    def after_success(self, result: Any, now: float) -> Self:
        """Return a copy of this history, updated with a successful health check of the server."""
        return type(self)(result=result, succeeded_at=now, current_s=self.current_s)

    def after_failure(self, error: str, started_at: float, now: float) -> Self:
        """Return the history after a check that began at `started_at` has failed.

        A single failure does not prove an outage: this process may have been suspended, or its
        connection may have been stale. A server that worked recently counts as down once two checks
        in a row have failed and the failures have lasted `CONFIRM_S` seconds. For any other server,
        one of these two conditions is enough.
        """
        since = self.failing_since if self.failures else started_at
        confirm_s = LOADING_S if "is loading the dataset" in error else CONFIRM_S
        signs = (self.failures > 0, now - since >= confirm_s)
        is_down = all(signs) if self.is_current(since) else any(signs)
        return replace(
            self,
            failures=self.failures + 1,
            failing_since=since,
            error=error,
            is_down=self.is_down or is_down,
        )

    def is_current(self, now: float) -> bool:
        """Return whether the last successful `result` is recent and the server is not down."""
        return not self.is_down and now - self.succeeded_at < self.current_s

"""The functions that a lower layer calls and a higher layer provides. `apps.py` connects them.

Prefer an argument. These calls start in a thread or task that has no caller in a higher layer.
"""

from collections.abc import Callable, Mapping, Sequence
from threading import Event
from typing import Any

from django.core.exceptions import AppRegistryNotReady


class Upcall[**P, T]:
    """Forwards each call to the function that was connected when Django loaded the app."""

    def __init__(self) -> None:
        self._function: Callable[P, T] | None = None

    def connect(self, function: Callable[P, T]) -> None:
        """Make `function` receive the calls."""
        self._function = function

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
        """Return the result of the connected function."""
        if self._function is None:
            raise AppRegistryNotReady(
                "Concord is not ready. Add 'coordination' to INSTALLED_APPS, and call "
                "django.setup() first."
            )
        return self._function(*args, **kwargs)


load_builtin_participants: Upcall[[], None] = Upcall()
"""Registers the participants and effect providers of counters and queues, unless that is done."""

ping_store: Upcall[[str, str], None] = Upcall()
"""Raises unless the "store" or "cache" with this alias accepts writes."""

findings_about: Upcall[[Mapping[str, str]], Sequence[Any]] = Upcall()
"""Returns each `ObjectFinding` of health about the object with these keys, by `ScopeKind`."""

record_refused_commit: Upcall[[Any], None] = Upcall()
"""Shows on the page of a grant's lock that a transaction could not commit. It never raises."""

report_attempts: Upcall[[], None] = Upcall()
"""Has the latest attempts of this process's consumers reported to health soon."""

report_expiries: Upcall[[tuple[Any, ...]], None] = Upcall()
"""Saves each `AttemptHistory` of expired leases, before the next crash can lose it."""

report_stalls: Upcall[[str, Callable[[], Sequence[Any]], Event], None] = Upcall()
"""Reports each `QueueStall` of a queue to health, until there are none or the event is set."""

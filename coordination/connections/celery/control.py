"""Celery's remote control, for Concord's workers before and after their start."""

import secrets
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, Final
from weakref import WeakSet

from coordination.connections.celery import patches as celery_patches
from coordination.runtime import clock

REVOKED_MAX: Final = 50_000
REVOKED_MS: Final = 3 * 3600 * 1000
"""How many revocations a Celery worker remembers by default, and for how long."""
_REVOKING: Final = ("revoke", "terminate", "revoke_by_stamped_headers")


class RevocationListener:
    """Receives the broadcasts of `revoke()` as a worker does, but never replies to a command."""

    def __init__(self, app: Any, on_revocation: Callable[[dict[str, Any]], object]) -> None:
        self._app = app
        self._on_revocation = on_revocation
        self._subscribed: WeakSet[Any] = WeakSet()

    def subscribe(self, connection: Any) -> None:
        """Subscribe on a kombu connection, once."""
        if connection in self._subscribed:
            return
        # RabbitMQ may still hold the exclusive queue of a broken connection, so the name is new.
        node = self._app.control.mailbox(connection).Node(f"standby-{secrets.token_hex(6)}")
        node.listen(channel=connection.channel(), callback=self._receive)
        self._subscribed.add(connection)
        self.listen(connection, seconds=0.01)  # Redis subscribes only now

    def listen(self, connection: Any, *, seconds: float) -> None:
        """Pass on the revocations that arrive within this time."""
        self.subscribe(connection)
        until = clock.monotonic() + seconds
        with suppress(TimeoutError):
            while (left_s := until - clock.monotonic()) > 0:
                connection.drain_events(timeout=left_s)

    def _receive(self, body: Any, _message: object) -> None:
        if not isinstance(body, dict) or body.get("method") not in _REVOKING:
            return
        if not body.get("destination") and not body.get("pattern"):
            arguments = body.get("arguments") or {}
            ids, stamps = arguments.get("task_id"), arguments.get("headers")
            self._on_revocation({"ids": ids, "stamps": stamps, "at_ms": clock.time_ms()})


def apply_revocation(revocation: Mapping[str, Any]) -> None:
    """Make this process's worker drop the tasks of a revocation from `RevocationListener`."""
    from celery.worker import control
    from kombu.utils.functional import maybe_list

    if clock.time_ms() - revocation["at_ms"] > REVOKED_MS:
        return
    commands: Any = control
    with suppress(TypeError, AttributeError, IndexError):  # a worker ignores a bad command, too
        celery_patches.add_revoked_ids(maybe_list(revocation["ids"]) or ())
        if revocation["stamps"]:
            commands.revoke_by_stamped_headers(None, revocation["stamps"])


def is_roll_call(body: Mapping[str, Any]) -> bool:
    """Return whether a command asks every worker to report, as `ping()` and `inspect()` do."""
    from celery.worker import control

    panel: Any = control.Panel
    method = body.get("method")
    # With `hello`, a starting worker collects the revoked ids.
    if body.get("destination") or method == "hello":
        return False
    inspections = [panel.data[name] for name, meta in panel.meta.items() if meta.type == "inspect"]
    return method == "heartbeat" or panel.data.get(method) in inspections

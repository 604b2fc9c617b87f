"""The result of an operator's last action, for the page that the action redirects to.

That page shows the observer's records, which may not include the action yet.
"""

from __future__ import annotations

from typing import Any, Final

from django.http import HttpRequest

from ..format.timestamps import now_ms

_SESSION_KEY: Final = "concord_last_action"
_RETENTION_MS: Final = 10 * 60_000


def remember_result(request: HttpRequest, kind: str, key: str, **result: Any) -> None:
    """Save an action's result in the user's session, for the next page to display.

    `kind` and `key` identify the affected object. `result` must be JSON-serializable. The current
    time is added to it as `at`.
    """
    request.session[_SESSION_KEY] = {"object": [kind, key], "result": result | {"at": now_ms()}}


def recent_result(request: HttpRequest, kind: str, key: str) -> dict[str, Any] | None:
    """Return the result of the user's last action, from the session.

    Return None unless the action was recent and affected the object that `kind` and `key` identify.
    """
    action = request.session.get(_SESSION_KEY)
    if action is None or action["object"] != [kind, key]:
        return None
    result: dict[str, Any] = action["result"]
    return result if now_ms() - result["at"] < _RETENTION_MS else None

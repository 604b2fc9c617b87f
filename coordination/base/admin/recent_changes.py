"""Lets the admin page that follows an action show its effect, before the observer has recorded it.

Like the action's message, the effect is shown once.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from django.db.models import Model
from django.http import HttpRequest

_SESSION_KEY: Final = "concord_recent_changes"


def remember(request: HttpRequest, row: Model, values: Mapping[str, Any]) -> None:
    """Save the attributes that an action has changed in a row. They must be JSON."""
    if values:
        known = request.session.get(_SESSION_KEY, {})
        request.session[_SESSION_KEY] = known | {_key(row): dict(values)}


def apply(request: HttpRequest, rows: Iterable[Model]) -> None:
    """Set the remembered attributes on the rows that a page is about to show."""
    if request.method != "GET" or _SESSION_KEY not in request.session:
        return
    changes = request.session.pop(_SESSION_KEY)
    for row in rows:
        vars(row).update(changes.get(_key(row), {}))


def _key(row: Model) -> str:
    return f"{row._meta.label_lower} {row.pk}"

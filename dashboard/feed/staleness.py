"""How frames tell a page that its data is not current."""

from __future__ import annotations

from enum import StrEnum
from typing import Any

from django.utils.functional import lazy
from django.utils.translation import gettext_lazy as _

from ..database import QueryTimeoutError
from ..lists.filters import FilterError
from .view_registry import TooManyViewsError


class StaleCause(StrEnum):
    """Why a page's data is not current."""

    NONE = ""
    LOADING = "loading"
    """A topic is being read for the first time."""
    TOPIC = "topic"
    """A query of a topic, or the event stream that it follows, fails or lags."""
    DATABASE = "database"
    """The health or the observer's progress cannot be read, which affects every page."""

    def to_json(self) -> dict[str, Any]:
        """Return the fields of a heartbeat."""
        return {"cause": self.value}


def error_frame(topic: str, error: Exception) -> dict[str, Any]:
    """Return the frame that says why a topic has no snapshot."""
    # Other errors may name a server or quote stored data, so they go only to the log.
    is_shown = isinstance(error, FilterError | QueryTimeoutError | TooManyViewsError)
    message = lazy(str, str)(error) if is_shown else _("The data cannot be read.")
    return {"t": "err", "topic": topic, "message": message}

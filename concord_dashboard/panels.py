"""Let an app add a small live panel of values to the overview page.

Register the panel in the app's `ready()` method:

    from concord_dashboard import panels

    panels.register("bank-total", "Bank total", total)

`total()` returns a list of rows, each `{"label": ..., "value": ..., "state": ...}`. The optional
`state` is one of ok, busy, wait, bad and idle. While the overview is open, the function is called
in a worker thread about once a second, once for all viewers. If it raises an exception or takes
longer than two seconds, the panel shows its last values with their age, or else "unknown". Lazy
translations are shown in each viewer's language.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from django.utils.functional import keep_lazy_text
from django.utils.translation import gettext_lazy as _

from coordination.translatable import Text

logger = logging.getLogger(__name__)

Provider = Callable[[], Sequence[Mapping[str, Any]]]
STATES = frozenset({"ok", "busy", "wait", "bad", "idle", "unknown"})
ROWS_MAX = 8
TEXT_MAX = 120


@dataclass(frozen=True, slots=True, kw_only=True)
class PanelRow:
    """One labelled value of a panel."""

    label: Text
    value: Text
    state: str = "idle"


@dataclass(frozen=True, slots=True, kw_only=True)
class Panel:
    """The rows of a panel at one point in time."""

    key: str
    title: Text
    rows: tuple[PanelRow, ...]
    last_read_ms: int | None = None
    """When the rows were read, if they are outdated."""

    def outdated(self, last_read_ms: int) -> Panel:
        """Return the panel with the time of its values. Their states no longer apply."""
        rows = tuple(replace(row, state="unknown") for row in self.rows)
        return replace(self, rows=rows, last_read_ms=last_read_ms)

    def to_json(self) -> dict[str, Any]:
        """Return this object as JSON-serializable data."""
        return {
            "key": self.key,
            "title": self.title,
            "rows": [asdict(row) for row in self.rows],
            "last_read_ms": self.last_read_ms,
        }


@dataclass(frozen=True, slots=True)
class PanelSource:
    """A registered panel."""

    key: str
    title: Text
    provider: Provider

    def read(self) -> Panel:
        """Call the provider and return the panel. This method blocks."""
        return self.try_read() or self.unknown()

    def try_read(self) -> Panel | None:
        """Call the provider and return the panel, or None if the provider fails."""
        try:
            rows = tuple(_row(row) for row in list(self.provider())[:ROWS_MAX])
        except Exception as error:  # noqa: BLE001 - a foreign app's panel must not break the page
            logger.warning("panel %s failed: %r", self.key, error)
            return None
        return Panel(key=self.key, title=self.title, rows=rows)

    def unknown(self) -> Panel:
        """Return the panel that is shown when the provider fails or does not respond."""
        row = PanelRow(label=self.title, value=_("unknown"), state="unknown")
        return Panel(key=self.key, title=self.title, rows=(row,))


_sources: dict[str, PanelSource] = {}


def register(key: str, title: Text, provider: Provider) -> None:
    """Show the rows of `provider()` under `title` on the overview, replacing a panel with the same
    key.
    """
    _sources[key] = PanelSource(key, title, provider)


def unregister(key: str) -> None:
    """Remove a panel. Unknown keys are ignored."""
    _sources.pop(key, None)


def registered() -> tuple[PanelSource, ...]:
    """Return the registered panels, in the order of their registration."""
    return tuple(_sources.values())


def read() -> tuple[Panel, ...]:
    """Call every provider once and return the panels. This function blocks."""
    return tuple(source.read() for source in registered())


def _row(row: Mapping[str, Any]) -> PanelRow:
    state = str(row.get("state", "idle"))
    return PanelRow(
        label=_shorten(row["label"]),
        value=_shorten(row["value"]),
        state=state if state in STATES else "idle",
    )


@keep_lazy_text
def _shorten(value: object) -> Text:
    return str(value)[:TEXT_MAX]

"""The bank's panel on the dashboard's overview: the conserved total, and the money in flight.

The two databases are read at different moments, so under load their sum may differ by the amount in
flight. The panel shows that amount and does not call it a violation. It warns when the total has
not matched for a while. Only `settled_total`, with the load stopped, can prove a loss.
"""

import time
from collections.abc import Callable
from typing import Any

from django.db import connections
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _
from django.utils.translation import ngettext_lazy

from coordination.exceptions import CoordinationError
from examples.bank.databases import ALIASES
from examples.bank.demo.exchange_rates import rate
from examples.bank.money import in_units
from examples.bank.totals import BankTotal, count_prepared, total

MATCH_WITHIN_S = 60.0


class TotalPanel:
    """Reads the total on each refresh and remembers when it last matched the expected total."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._matched_at: float | None = None

    def rows(self) -> list[dict[str, Any]]:
        """Return the panel's rows in the format of `dashboard.panels`."""
        try:
            prepared = sum(count_prepared(alias) for alias in ALIASES)
            now = total()
            return [*self.describe(now, prepared=prepared), *_in_euros(now)]
        finally:
            for alias in ALIASES:
                connections[alias].close_if_unusable_or_obsolete()

    def describe(self, now: BankTotal, *, prepared: int) -> list[dict[str, Any]]:
        """Return the rows for one reading, during which `prepared` branches were pending."""
        state = self._state(now)
        in_flight = in_units(now.in_flight) if now.in_flight else _("nothing")
        branches = ngettext_lazy(
            "{amount}, {count} prepared branch", "{amount}, {count} prepared branches", prepared
        )
        is_lost = state == "wait" and not prepared
        label = _("Unaccounted for") if is_lost else _("In flight between the databases")
        return [
            {
                "label": _("Total of both databases"),
                "value": format_lazy(
                    _("{total} of {expected}"),
                    total=in_units(now.cents),
                    expected=in_units(now.expected),
                ),
                "state": state,
            },
            {
                "label": label,
                "value": format_lazy(branches, amount=in_flight, count=prepared),
                "state": "wait" if is_lost else "busy" if now.in_flight or prepared else "idle",
            },
            *(
                {
                    "label": part.alias,
                    "value": format_lazy(
                        _("{amount} in {count} accounts and cash"),
                        amount=in_units(part.cents),
                        count=part.accounts,
                    ),
                    "state": "idle",
                }
                for part in now.sums
            ),
        ]

    def _state(self, now: BankTotal) -> str:
        checked_at = self._monotonic()
        if now.expected == 0:
            return "unknown"
        if now.conserved:
            self._matched_at = checked_at
            return "ok"
        if self._matched_at is None:
            self._matched_at = checked_at
        return "busy" if checked_at - self._matched_at <= MATCH_WITHIN_S else "wait"


def _in_euros(now: BankTotal) -> list[dict[str, Any]]:
    """Return a row with the total in euros, or no row while the rates cannot be read."""
    try:
        euro = rate("EUR")
    except CoordinationError:
        return []
    label = format_lazy(_("In euros, at {rate}"), rate=f"{euro:.4f}")
    return [{"label": label, "value": in_units(round(now.cents * euro)), "state": "idle"}]

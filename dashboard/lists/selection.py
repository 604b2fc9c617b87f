"""Read the ids of the selected rows, which `parts/selection.js` posts with a bulk action."""

from __future__ import annotations

from typing import Final

from django.http import HttpRequest
from django.utils.text import format_lazy
from django.utils.translation import gettext_lazy as _

SELECTED_ROWS: Final = 500


class SelectionError(ValueError):
    """The posted selection is empty, too large or malformed."""


def posted_ids(request: HttpRequest) -> list[str]:
    """Return the posted ids in order, without duplicates.

    Raises:
        SelectionError: There are no ids, too many, or one that contains a NUL character.
    """
    ids = list(dict.fromkeys(filter(None, request.POST.getlist("id"))))
    if not ids:
        raise SelectionError(_("Select at least one row."))
    if len(ids) > SELECTED_ROWS:
        message = _("{count} rows are selected; the maximum is {maximum}.")
        raise SelectionError(format_lazy(message, count=len(ids), maximum=SELECTED_ROWS))
    if any("\0" in each for each in ids):
        raise SelectionError(_("The selection contains an invalid id. Reload the page."))
    return ids

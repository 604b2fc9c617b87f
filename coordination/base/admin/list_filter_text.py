"""States the filter of an admin list, for the confirmation of an action on all its rows."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from django.contrib.admin.views.main import ERROR_FLAG, IGNORED_PARAMS, PAGE_VAR, SEARCH_VAR
from django.http import HttpRequest

from coordination.base.admin.windows import WINDOW_KEY


def selected_filter_text(request: HttpRequest, list_filters: Iterable[Any]) -> str | None:
    """Return the filters and the search that "Select all" applies, or None for checked rows."""
    if request.POST.get("select_across") != "1":
        return None
    titles = {
        each.parameter_name: each.title for each in list_filters if hasattr(each, "parameter_name")
    }
    terms = [
        f"{titles.get(name, name)}: {', '.join(values)}"
        for name, values in request.GET.lists()
        if name not in (*IGNORED_PARAMS, PAGE_VAR, ERROR_FLAG, WINDOW_KEY) and any(values)
    ]
    if search := request.GET.get(SEARCH_VAR, "").strip():
        terms.append(f"“{search}”")
    return "; ".join(terms)

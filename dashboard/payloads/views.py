"""The page that shows the masked values of one object in clear text."""

from __future__ import annotations

import json
from typing import Any

from django.core.exceptions import BadRequest
from django.http import HttpRequest, HttpResponse
from django.urls import NoReverseMatch
from django.utils.translation import gettext as _

from coordination.base.admin.operator_actions import ActionAttempt
from coordination.base.admin.reveal import audited_reveal
from coordination.exceptions import CoordinationError
from coordination.kernel.text_sanitizer import unstorable_reason
from coordination.security.audit.actions import Action
from coordination.security.redaction import redact, revealed

from ..package import reverse_page
from ..web.actions import action_view, redirect_with_error
from ..web.page import render_page
from .sources import SOURCES, PayloadSource


@action_view(Action.VIEW_PAYLOAD, lambda request, kind: (kind, request.POST.get("name", "")))
def reveal(request: HttpRequest, attempt: ActionAttempt, kind: str) -> HttpResponse:
    """Show an object's masked values in clear text, and record that access in the audit log."""
    name = attempt.name
    source, url = _find_source(kind, name)
    try:
        with audited_reveal(request, "dashboard", kind=kind, name=name):
            values = [
                (label, _as_text(revealed(value)))
                for label, value in source.read(name)
                if redact(value) != value
            ]
    except CoordinationError as error:
        return redirect_with_error(request, url, str(error))
    return render_page(
        request,
        "revealed.html",
        title=_("Revealed values"),
        current=source.list_route,
        crumbs=[(source.list_title, reverse_page(source.list_route)), (name, url)],
        data={"snapshot": True, "object_url": url},
        object_url=url,
        values=list(dict.fromkeys(values)),
    )


def _find_source(kind: str, name: str) -> tuple[PayloadSource, str]:
    """Return the `PayloadSource` for this kind of object, and the URL of the object's page."""
    # Celery accepts any text as a task's id. All other names are validated.
    is_valid = unstorable_reason(name) is None if kind == "celery_task" else name.isprintable()
    try:
        if is_valid:
            return SOURCES[kind], SOURCES[kind].url(name)
    except KeyError, NoReverseMatch, ValueError:
        pass
    raise BadRequest(
        "Cannot reveal the values: the posted 'name' or the kind of object in the URL is invalid. "
        f"The supported kinds are: {', '.join(SOURCES)}."
    )


def _as_text(value: Any) -> str:
    if not isinstance(value, str):
        value = json.dumps(value, ensure_ascii=False, default=str, indent=2)
    return str(value).encode(errors="backslashreplace").decode()  # for a lone surrogate

"""Makes the dashboard and the admin answer with status 503 while their database is down."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from http import HTTPStatus
from typing import Any, Final

import django.db
from django.core.handlers.base import BaseHandler
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.template.response import SimpleTemplateResponse
from django.urls import URLPattern
from django.utils.cache import add_never_cache_headers
from django.utils.log import log_response
from django.utils.translation import gettext_lazy as _

from coordination import conf
from coordination.base.admin.interrupted_actions import (
    NOTICES,
    ActionInterruption,
    form_page,
    leave_notice,
)
from coordination.connections.database_errors import ErrorKind, classify, is_refusal
from coordination.connections.django_db.deadlines import custom_deadline, statement_deadlines
from coordination.connections.django_db.errors import UNREACHABLE
from coordination.connections.django_db.polling import StatementTimeout
from coordination.translatable import Text

PING_S: Final = 4.0
RETRY_AFTER_S: Final = 10

# No user can be authenticated now, so the page has no address, name or error text.
_UNREACHABLE: Final = _("The database is unreachable")
_FULL: Final = _("The database is running, but its connections are full")
_REJECTS_WRITES: Final = _("The database rejects writes")
_EXPLANATION: Final = _(
    "This page needs the coordinator's database. No transaction can begin or finish until it is "
    "back. For the error and the fix, run this command on a server:"
)
_OTHER_DATABASE: Final = _("One of the project's databases cannot be read")
_OTHER_EXPLANATION: Final = _(
    "This page needs a database other than the coordinator's. For its name, the error and the fix, "
    "run this command on a server:"
)
_TIMED_OUT: Final = _("The database did not answer in time")
_TIMEOUT_EXPLANATION: Final = _(
    "The page's data could not be read. If this continues, check the load on the coordinator's "
    "database."
)

_EXPLANATIONS: Final = ((_TIMED_OUT, _TIMEOUT_EXPLANATION), (_OTHER_DATABASE, _OTHER_EXPLANATION))

RenderPage = Callable[[dict[str, Any]], str]
"""Renders a context without the request, because context processors may query the database."""


class OtherDatabaseUnreadable(django.db.DatabaseError):
    """A page's object is not known to be missing, because one database cannot be read."""


def _load_user(request: HttpRequest) -> object:
    return hasattr(request, "user") and request.user.is_authenticated


def with_outage_page(
    route: URLPattern, render: RenderPage, load_user: Callable[[HttpRequest], object] = _load_user
) -> URLPattern:
    """Return a copy of the route that names an outage of the database, instead of failing.

    The view needs the user anyway, so the queries of `load_user` serve as the test of the database.
    """

    @wraps(route.callback)
    def view(request: HttpRequest, /, *args: Any, **kwargs: Any) -> Any:
        if (failure := _ping(partial(load_user, request))) is not None:
            return _unavailable(request, render, _title_of(failure), failure, has_started=False)
        try:
            # A web server waits for its requests before it stops, so no query may wait for ever.
            with statement_deadlines():
                response = _with_atomic_requests(route.callback)(request, *args, **kwargs)
                if isinstance(response, SimpleTemplateResponse):
                    return response.render()
                return response
        except Exception as error:
            if (title := _diagnose(error)) is None:
                raise
            return _unavailable(request, render, title, error, has_started=True)

    # `view` applies ATOMIC_REQUESTS itself, because Django would connect before calling it.
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return URLPattern(route.pattern, view, route.default_args, route.name)


def _with_atomic_requests(view: Callable[..., Any]) -> Callable[..., Any]:
    """Apply ATOMIC_REQUESTS, except to the databases without which the pages must still open."""
    others = set(connections) - {DEFAULT_DB_ALIAS, conf.current().transactions.using}
    copy: Callable[..., Any] = partial(view)
    vars(copy)["_non_atomic_requests"] = others.union(getattr(view, "_non_atomic_requests", ()))
    return BaseHandler().make_view_atomic(copy)


def _title_of(failure: Exception) -> Text:
    return _FULL if is_refusal(failure) else _UNREACHABLE


def _diagnose(error: Exception) -> Text | None:
    """Return the title of the outage that explains a view's error, or None if there is none."""
    if isinstance(error, (django.db.Error, *UNREACHABLE)):
        if classify(error) in (ErrorKind.READ_ONLY, ErrorKind.FULL):
            return _REJECTS_WRITES
        if (failure := _ping()) is not None:
            return _title_of(failure)
    cause = error.__cause__ or error
    if isinstance(cause, StatementTimeout) or classify(cause) is ErrorKind.TIMEOUT:
        return _TIMED_OUT
    is_down = isinstance(error, django.db.Error) and classify(error) is ErrorKind.UNREACHABLE
    # The coordinator's database has answered the ping above.
    if isinstance(error, OtherDatabaseUnreadable) or (is_down and _is_another_database_down()):
        return _OTHER_DATABASE
    return None


def _is_another_database_down() -> bool:
    """Return whether a database other than the coordinator's has failed in this thread."""
    own = conf.current().transactions.using
    used = connections.all(initialized_only=True)
    return any(each.errors_occurred for each in used if each.alias != own)


def _ping(first_use: Callable[[], object] = lambda: None) -> Exception | None:
    """Return why the coordinator's database does not answer within `PING_S`, or None if it does."""
    connection = connections[conf.current().transactions.using]
    if connection.vendor != "postgresql" or connection.in_atomic_block:
        return None
    try:
        with custom_deadline(connection, PING_S):
            connection.close_if_health_check_failed()
            connection.ensure_connection()
            if _gets_a_reply(connection, first_use):
                return None
            for _attempt in range(2):  # a persistent connection may be from before a restart
                connection.ensure_connection()
                if connection.is_usable():  # a pooler accepts connections without its server
                    return None
                connection.close()
    except (django.db.Error, *UNREACHABLE) as error:
        return error
    return django.db.OperationalError("A new connection could not run a query.")


def _gets_a_reply(connection: Any, use: Callable[[], object]) -> bool:
    """Call `use`, and return whether it queried the database of `connection` without an error."""
    replies = []

    def record(execute: Callable[..., Any], *args: Any) -> Any:
        replies.append(execute(*args))
        return replies[-1]

    # The view meets the error again, unless a new connection cures it.
    with suppress(django.db.Error), connection.execute_wrapper(record):
        use()
        return bool(replies)
    return False


def _outage_page(
    request: HttpRequest, render: RenderPage, title: Text, *, has_started: bool
) -> HttpResponse:
    """Render the page, which later opens the requested page or that of a posted form."""
    is_post = request.method == "POST"
    page = form_page(request) if is_post else None
    interruption = (
        ActionInterruption.OUTAGE_DURING if has_started else ActionInterruption.OUTAGE_BEFORE
    )
    context = {
        "title": title,
        "explanation": next((text for of, text in _EXPLANATIONS if of is title), _EXPLANATION),
        "notice": NOTICES[interruption] if is_post else "",
        "form_page": page or "",
        "can_reload": not is_post or page is not None,
    }
    response = HttpResponse(render(context))
    if page is not None:
        leave_notice(request, response, page, interruption)
    return response


def _unavailable(
    request: HttpRequest, render: RenderPage, title: Text, error: Exception, *, has_started: bool
) -> HttpResponse:
    response: HttpResponse
    if request.path.endswith(".json"):
        response = JsonResponse({"error": title})
    else:
        response = _outage_page(request, render, title, has_started=has_started)
    response.status_code, response["Retry-After"] = HTTPStatus.SERVICE_UNAVAILABLE, RETRY_AFTER_S
    add_never_cache_headers(response)
    # Django would log an error, which e-mails the admins for every poll of every open tab.
    message = "The coordinator's database cannot serve %s: %r"
    log_response(message, request.path, error, response=response, request=request, level="warning")
    return response

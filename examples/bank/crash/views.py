"""The endpoints behind the demo's card on the Overview."""

import threading
from copy import copy
from http import HTTPStatus

from django.http import HttpRequest, HttpResponse
from django.shortcuts import render
from django.views.decorators.cache import never_cache
from django.views.decorators.http import require_http_methods

from coordination.base.admin.access import missing_permission, refusal_cause
from coordination.security.audit.actions import Action
from coordination.security.audit.permissions import VIEW_DASHBOARD, may_view
from coordination.translatable import Text
from examples.bank.crash.drill import FAILPOINTS, Drill
from examples.bank.crash.emptied_queue import EmptiedQueue
from examples.bank.crash.failed_task import FailedTask
from examples.bank.crash.stuck_lock import StuckLock

AnyDrill = Drill | StuckLock | EmptiedQueue | FailedTask


class DrillRunner:
    """Runs one drill at a time. `make up` has one web process, so all visitors see that drill."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.latest: AnyDrill | None = None

    def start(self, drill: AnyDrill) -> None:
        """Start a drill in the background, unless one is running."""
        with self._lock:
            if self.latest is None or self.latest.is_over:
                self.latest = drill
                threading.Thread(target=drill.run, name="drill", daemon=True).start()


runner = DrillRunner()
lock_runner = DrillRunner()
queue_runner = DrillRunner()
task_runner = DrillRunner()


@never_cache
@require_http_methods(["GET", "POST"])
def crash(request: HttpRequest) -> HttpResponse:
    """Render the latest drill as a part of the card. A POST starts a new drill first."""
    if cause := _refusal(request, Action.RESOLVE_TRANSACTION):
        return _error(cause, HTTPStatus.FORBIDDEN)
    if request.method == "POST":
        when = request.POST.get("when", "")
        if when not in FAILPOINTS:
            return _error(f"when={when!r}: choose 'between' or 'before'", HTTPStatus.BAD_REQUEST)
        runner.start(Drill(failpoint=FAILPOINTS[when]))
    # The drill must not advance while the template reads it.
    return render(request, "bank/drill.html", {"drill": copy(runner.latest)})


@never_cache
@require_http_methods(["GET", "POST"])
def stuck_lock(request: HttpRequest) -> HttpResponse:
    """Render the latest stuck lock as a part of the card. A POST leaves the lock stuck first."""
    if cause := _refusal(request, Action.FORCE_RELEASE_LOCK):
        return _error(cause, HTTPStatus.FORBIDDEN)
    if request.method == "POST":
        lock_runner.start(StuckLock())
    return render(request, "bank/stuck-lock.html", {"drill": copy(lock_runner.latest)})


@never_cache
@require_http_methods(["GET", "POST"])
def emptied_queue(request: HttpRequest) -> HttpResponse:
    """Render the latest loss as a part of the card. A POST sends tasks and loses them first."""
    if cause := _refusal(request, Action.RESEND_CELERY_TASK):
        return _error(cause, HTTPStatus.FORBIDDEN)
    if request.method == "POST":
        queue_runner.start(EmptiedQueue())
    return render(request, "bank/emptied-queue.html", {"drill": copy(queue_runner.latest)})


@never_cache
@require_http_methods(["GET", "POST"])
def failed_task(request: HttpRequest) -> HttpResponse:
    """Render the latest failure as a part of the card. A POST lets a task fail first."""
    if cause := _refusal(request, Action.RESEND_CELERY_TASK):
        return _error(cause, HTTPStatus.FORBIDDEN)
    if request.method == "POST":
        task_runner.start(FailedTask())
    return render(request, "bank/failed-task.html", {"drill": copy(task_runner.latest)})


def _refusal(request: HttpRequest, repair: Action) -> Text | None:
    """Return why the request is refused. Only a user who may repair a fault may cause it."""
    if not may_view(request.user, VIEW_DASHBOARD):
        return missing_permission(VIEW_DASHBOARD)
    return refusal_cause(request.user, repair) if request.method == "POST" else None


def _error(message: Text, status: HTTPStatus) -> HttpResponse:
    return HttpResponse(str(message), content_type="text/plain; charset=utf-8", status=status)

"""The admin's list of Celery tasks, whose window also covers the latest rows of a state."""

from typing import Any

from django.db.models import Q
from django.http import HttpRequest

from coordination.admin_base.change_list import WindowedChangeList
from coordination.admin_base.windows import Coverage
from coordination.celery_outbox.operator import listing
from coordination.celery_outbox.operator.labels import STATE_LABELS


class CeleryChangeList(WindowedChangeList):
    """No index has the rows of one state in the order of their creation."""

    def _cover(self, request: HttpRequest, exclude_parameters: Any = None) -> Coverage:
        return listing.cover(
            self.root_queryset.db,
            self._window(request),
            period=Q(),
            states=[state for state in request.GET.getlist("state") if state in STATE_LABELS],
            task_ids=self.query.split(),
        )

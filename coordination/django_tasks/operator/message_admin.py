"""Adds the name of its task to each message in the admin."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from django.contrib import admin
from django.contrib.admin.utils import quote
from django.http import HttpRequest
from django.urls import NoReverseMatch, reverse
from django.utils.html import format_html
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.columns import EMPTY, display_value
from coordination.queues.admin import MessageRecordAdmin
from coordination.queues.observe.records import MessageRecord
from coordination.translatable import Text


@admin.register(MessageRecord)
class TaskMessageAdmin(MessageRecordAdmin):
    """The page of messages. It extends the queues' page, because queues do not know of tasks."""

    def get_changelist_instance(self, request: HttpRequest) -> Any:
        changelist = super().get_changelist_instance(request)
        if _attach_tasks(changelist.result_list):
            changelist.list_display = [*changelist.list_display, "task"]
        return changelist

    def get_object(self, *args: Any, **kwargs: Any) -> Any:
        row = super().get_object(*args, **kwargs)
        if row is not None:
            _attach_tasks([row])
        return row

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        fieldsets = super().get_fieldsets(request, obj)
        if getattr(obj, "message_task", None) is None:
            return fieldsets
        return ((None, {"fields": (self.task,)}), *fieldsets)

    @admin.display(description=_("task"))
    def task(self, row: Any) -> Text:
        if row.message_task is None:
            return EMPTY
        name = display_value(row.message_task.name)
        route = f"{self.admin_site.name}:coordination_taskrow_change"
        try:
            url = reverse(route, args=[quote(row.message_task.result_id)])
        except NoReverseMatch:  # the project has unregistered that page
            return name
        return format_html('<a href="{}">{}</a>', url, name)


def _attach_tasks(rows: Iterable[Any]) -> bool:
    """Set `message_task` on each message record, and return whether any of them has a task."""
    from coordination.django_tasks.message_tasks import find_tasks  # not needed at start-up

    by_store = defaultdict(list)
    for row in rows:
        by_store[row.key.partition(" ")[0]].append(row)
    has_tasks = False
    for store, records in by_store.items():
        tasks = find_tasks(store, [record.message for record in records])
        has_tasks = has_tasks or bool(tasks)
        for record in records:
            record.message_task = tasks.get(record.message)
    return has_tasks

"""Adds what health reports about each row's object to an admin page."""

from collections.abc import Mapping
from typing import Any, ClassVar

from django.contrib import admin
from django.http import HttpRequest
from django.utils.html import format_html_join
from django.utils.translation import gettext_lazy as _

from coordination.base.admin.columns import EMPTY
from coordination.base.admin.model_admins import InterventionAdmin
from coordination.runtime import upcalls


class HealthColumnAdmin(InterventionAdmin):
    """A page whose list and rows show the same findings as the dashboard."""

    health_scopes: ClassVar[Mapping[str, str]]
    """For each `ScopeKind` of a row's object, the field that has its key."""

    def get_list_display(self, request: HttpRequest) -> Any:
        return (*super().get_list_display(request), "problems")

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> Any:
        (title, first), *others = super().get_fieldsets(request, obj)
        return [(title, {**first, "fields": (*first["fields"], "problems")}), *others]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> Any:
        return (*super().get_readonly_fields(request, obj), "problems")

    @admin.display(description=_("problems"))
    def problems(self, row: Any) -> str:
        """Return the label of each finding, with its title on hover."""
        scopes = {kind: getattr(row, field) for kind, field in self.health_scopes.items()}
        findings = ((each.problem.title, each.label) for each in upcalls.findings_about(scopes))
        return format_html_join(", ", '<strong title="{}">{}</strong>', findings) or EMPTY

"""Django's checks cannot see the field behind a column of `AdminColumns`."""

from django.contrib import admin
from django.contrib.admin.utils import flatten_fieldsets
from django.test import RequestFactory

from coordination.admin import __all__ as admin_names


def test_every_column_names_a_field():
    pages = [page for page in admin.site._registry.values() if type(page).__name__ in admin_names]
    assert set(admin_names) <= {base.__name__ for page in pages for base in type(page).__mro__}
    for page in pages:
        columns = filter(callable, [*page.list_display, *flatten_fieldsets(page.fieldsets)])
        fields = {field.attname for field in page.opts.concrete_fields}
        fields |= set(page.get_queryset(RequestFactory().get("/")).query.annotations)
        if page.opts.model_name == "taskrow":  # these are parts of its JSON fields
            fields |= {"args", "kwargs", "run_after", "result", "traceback", "groups"}
        if page.opts.model_name == "celerymessage":  # and these of its payload
            fields |= {"args", "kwargs", "arguments", "traceback"}
        assert {column.__name__ for column in columns} <= fields

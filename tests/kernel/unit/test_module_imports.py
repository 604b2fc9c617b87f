"""An import of a backport counts, unless it is a fallback for the package that replaces it."""

import pytest

from coordination.kernel.module_imports import imports_backport

NEW = "from django.tasks import task"
OLD = "from django_tasks import task"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (OLD, True),
        ("import os, django_tasks.signals as signals", True),
        (f"def ready():\n    {OLD}", True),
        (f"if DEBUG:\n    {OLD}", True),
        ("importlib.import_module('django_tasks.signals')", True),
        (f"try:\n    {OLD}\nexcept ImportError:\n    {NEW}", True),
        (f"try:\n    {NEW}\nexcept ImportError:\n    {OLD}", False),
        (f"if django.VERSION < (6, 0):\n    {OLD}", False),
        (f"if IS_NEW:\n    {NEW}\nelse:\n    {OLD}", False),
        (f"if TYPE_CHECKING:\n    {OLD}", False),
        ("from coordination.django_tasks import stop", False),
        ("from coordination import django_tasks", False),
        ("from .django_tasks import task", False),
        ("import django_tasks_db", False),
        (f"INSTALLED_APPS.append('django_tasks')  # {OLD}", False),
        (f"{OLD} (", False),
    ],
)
def test_imports_backport(source, expected):
    found = imports_backport(source.encode(), backport="django_tasks", successor="django.tasks")

    assert found is expected

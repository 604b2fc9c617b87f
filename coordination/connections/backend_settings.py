"""Finds Concord's backends in Django's settings, and imports only the backends named there."""

from collections.abc import Iterator, Mapping
from typing import Any

from django.conf import settings
from django.utils.module_loading import import_string

Entry = Mapping[str, Any]


def task_entries() -> dict[str, Entry]:
    """Return the entries of TASKS that use `QueueBackend` or a subclass, by alias."""
    return dict(_using_backend(getattr(settings, "TASKS", {}), "QueueBackend"))


def cache_aliases(class_name: str = "CoherentCache") -> list[str]:
    """Return the aliases of the caches with this backend class; by default, all of Concord's."""
    return [alias for alias, _ in _using_backend(settings.CACHES, class_name)]


def _using_backend(setting: Mapping[str, Entry], class_name: str) -> Iterator[tuple[str, Entry]]:
    """Yield each alias and entry whose BACKEND is Concord's class `class_name`, or a subclass."""
    for alias, entry in setting.items():
        try:
            bases = getattr(import_string(str(entry.get("BACKEND"))), "__mro__", ())
        except ImportError:
            continue  # Django reports it
        if any(
            base.__name__ == class_name and base.__module__.startswith("coordination.")
            for base in bases
        ):
            yield alias, entry

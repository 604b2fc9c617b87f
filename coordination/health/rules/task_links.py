"""Builds the links from health problems to the list of Django's tasks."""

from urllib.parse import urlencode

from coordination import registry
from coordination.connections.backend_settings import task_entries
from coordination.health.findings import PageLink
from coordination.health.rules.text_parts import store_alias, task_queue_name
from coordination.translatable import Text


def link_to_tasks(label: Text, *, backend: str, **terms: str) -> PageLink:
    """Return a link to the tasks that match the filter's `terms`."""
    if backend and len(task_entries()) > 1:  # it selects the database
        terms["backend"] = backend
    query = " ".join(f"{key}:{value}" for key, value in terms.items())
    return PageLink(label, "task-results", f"?{urlencode({'q': query})}")


def store_of_backend(backend: str) -> str:
    """Return the alias of the store that holds the queues of a backend in TASKS."""
    using: str | None = task_entries().get(backend, {}).get("OPTIONS", {}).get("USING")
    return using or registry.route("queue", "tasks.default", using=None)


def link_to_tasks_of(key: str, label: Text, **terms: str) -> PageLink:
    """Return a link to the tasks that match `terms` in the queue with this key."""
    store = store_alias(key)
    name = task_queue_name(key)
    backends = [alias for alias in task_entries() if store_of_backend(alias) == store]
    return link_to_tasks(label, backend=",".join(backends), **terms, queue_name=name)

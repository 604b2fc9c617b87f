"""List the calls that programs can reach from Concord's public import paths, one on each line.

The search follows type annotations, so it also finds the methods of what a call returns.
"""

import dataclasses
import enum
import inspect
import re
import runpy
import sys
import typing
from annotationlib import Format, get_annotations
from collections import deque
from functools import cache, cached_property
from pkgutil import resolve_name
from tempfile import TemporaryDirectory

import django
from celery import Celery
from django.conf import settings

from tests.released import ROOT

CONTRIB = ("admin", "auth", "contenttypes", "sessions", "messages", "staticfiles")
PACKAGES = ("coordination", "concord_dashboard")
# Public, in addition to the names in the API reference.
PUBLIC_MODULES = ("coordination", "coordination.models", "coordination.tasks")
DOCUMENTED = """
    coordination.alerts.delivery.send_test coordination.caches.balance.balance
    coordination.metrics.collector.Collector coordination.routers.CoordinationRouter
    coordination.queues.api.Queue coordination.transactions.api.DistributedTransaction
    concord_dashboard.urls.urlpatterns
"""
# These names are public, but the objects that they return are internal.
OPAQUE = {"cascading", "enlisted", "made_of", "readable", "request", "steps_to", "store", "tiers"}
PROTOCOLS = {f"__{name}__" for name in ("enter", "exit", "aenter", "aexit", "iter", "aiter")}


def is_concord(value):
    value = value.fget if isinstance(value, property) else value
    return str(getattr(value, "__module__", "")).partition(".")[0] in PACKAGES


def import_paths(reference, public_names):
    """Return the public import paths. `reference` is the text of the API reference."""
    paths = set(DOCUMENTED.split())
    for line in (*PUBLIC_MODULES, *re.findall(r"<!-- api: (.+) -->", reference)):
        path, names = public_names(line)
        paths |= {f"{path}.{name}" for name in names}
    return sorted(paths)


def annotated_classes(annotation, module):
    """Return Concord's classes that an annotation mentions."""
    if isinstance(annotation, typing.ForwardRef):
        annotation = annotation.__forward_arg__
    if isinstance(annotation, str):
        scope = vars(sys.modules[module])
        parts = [scope.get(name) or _class_named(name) for name in re.findall(r"\w+", annotation)]
        parts = [part for part in parts if not isinstance(part, str)]
    elif origin := typing.get_origin(annotation):
        parts = [] if origin is typing.Literal else [origin, *typing.get_args(annotation)]
    else:
        return [annotation] if inspect.isclass(annotation) and is_concord(annotation) else []
    return [cls for part in parts for cls in annotated_classes(part, module)]


@cache
def _class_named(name):
    """Find a class that a module imports only under TYPE_CHECKING."""
    modules = (module for path, module in sys.modules.items() if path.startswith("coordination."))
    return next(
        (vars(each)[name] for each in modules if inspect.isclass(vars(each).get(name))), None
    )


def inspect_value(value):
    """Return whether the value is a function, and the classes that it is or returns."""
    if isinstance(value, staticmethod | classmethod):
        return inspect_value(value.__func__)
    if isinstance(value, property | cached_property):
        return False, inspect_value(value.fget if isinstance(value, property) else value.func)[1]
    if inspect.isfunction(value):
        function = inspect.unwrap(value)
        returned = _annotations(function).get("return")
        return True, annotated_classes(returned, function.__module__)
    if isinstance(value, enum.Enum):
        return False, []
    return False, annotated_classes(value if inspect.isclass(value) else type(value), None)


def _annotations(value):
    return get_annotations(value, format=Format.FORWARDREF)


def members(cls):
    """Return name → (is a function, classes) for the members that Concord declares."""
    found = {}
    for base in filter(is_concord, reversed(cls.__mro__)):
        found |= _declared_members(base)
    if hasattr(cls, "_meta"):
        found = {name: it for name, it in found.items() if it[0] and is_concord(getattr(cls, name))}
        for manager in cls._meta.managers:
            found[manager.name] = inspect_value(manager._queryset_class)
    return found


def _public(namespace):
    for name, value in namespace.items():
        if not name.startswith("_") or name == "__call__" or name in PROTOCOLS:
            yield name, value


@cache
def _instance_attributes(cls):
    """Return the name and the annotation, if any, of each attribute that a method assigns."""
    try:
        source = inspect.getsource(cls)
    except OSError, TypeError:
        return []
    return re.findall(r"self\.([a-z]\w*)(?:: ([^=\n]+))?(?= = |, self)", source)


def _declared_members(cls):
    found = {name: inspect_value(value) for name, value in _public(vars(cls))}
    for name, annotation in _instance_attributes(cls):
        found.setdefault(name, (False, annotated_classes(annotation, cls.__module__)))
    has_fields = dataclasses.is_dataclass(cls) or issubclass(cls, tuple)
    for name, annotation in _public(_annotations(cls)):
        if has_fields or name not in found:
            found[name] = (False, annotated_classes(annotation, cls.__module__))
    return found


def public_calls():
    """Yield the functions by their names, and the methods as `route.method`.

    Each class is listed once, under the last step of the shortest route to it. Like the API
    reference, this leaves out internal members.
    """
    manual = runpy.run_path(ROOT / "docs/generator/public_names.py")
    paths = import_paths((ROOT / "docs/reference/api.md").read_text(), manual["public_names"])
    pending = deque(
        (None, path.split(".")[-1], *inspect_value(resolve_name(path))) for path in paths
    )
    seen = set()
    while pending:
        owner, name, is_function, classes = pending.popleft()
        if is_function and not name.endswith("iter__"):
            yield f"{owner}.{name}" if owner else name
        for cls in [] if name in OPAQUE else classes:
            if cls not in seen:
                seen.add(cls)
                found = members(cls).items()
                pending += [
                    (name, member, *it)
                    for member, it in found
                    if member not in manual["INTERNAL_MEMBERS"]
                ]


if __name__ == "__main__":
    with TemporaryDirectory() as folder:
        apps = [f"django.contrib.{name}" for name in CONTRIB]
        apps += ["django_celery_beat", "coordination", "dashboard"]
        settings.configure(
            SECRET_KEY="only-for-tests",
            INSTALLED_APPS=apps,
            STATIC_URL="static/",
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{folder}/db"}},
            COORDINATION={"NODE": "orders"},
        )
        django.setup()
        Celery("orders", broker="memory://", fixups=[]).autodiscover_tasks(apps, force=True)
        print(*public_calls(), sep="\n")

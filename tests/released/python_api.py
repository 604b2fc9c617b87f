"""Describe the Python names that programs can reach from Concord's public import paths.

A member is identified by the route to it, not by its class or module. `coordination.queue >
reserve > body` is the attribute `body` of what `reserve` returns, on what `queue` returns. Routes
follow type annotations, so private classes and modules can be renamed and moved.
"""

import dataclasses
import enum
import inspect
import re
import runpy
import sys
import typing
from collections import deque
from functools import cache, cached_property
from pkgutil import resolve_name

from tests.released import signatures

STEP = " > "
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
PROTOCOLS = {
    f"__{name}__"
    for name in ("enter", "exit", "aenter", "aexit", "iter", "aiter", "bool", "len", "contains")
}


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


def inspect_value(value, *, method=False):
    """Return a description of the value, and the classes that it is or returns."""
    if isinstance(value, staticmethod | classmethod):
        return inspect_value(value.__func__, method=isinstance(value, classmethod))
    if isinstance(value, property | cached_property):
        return "", inspect_value(value.fget if isinstance(value, property) else value.func)[1]
    if inspect.isfunction(value):
        parameters = list(inspect.signature(value).parameters.values())
        if method and parameters and parameters[0].kind not in signatures.VARIADIC:
            del parameters[0]
        prefix = "async " if inspect.iscoroutinefunction(value) else ""
        function = inspect.unwrap(value)
        returned = annotated_classes(function.__annotations__.get("return"), function.__module__)
        return prefix + signatures.describe(parameters), returned
    constant = value.value if isinstance(value, enum.Enum) else value
    if type(constant) in signatures.PLAIN:
        return f"= {constant!r}", []
    return "", annotated_classes(value if inspect.isclass(value) else type(value), None)


def inspect_path(path, *, constructor):
    value = resolve_name(path)
    description, classes = inspect_value(value)
    if inspect.isclass(value) and constructor:
        description = inspect_value(value.__init__, method=True)[0] or "()"
    return description, classes


@cache
def members(cls, *, inherited):
    """Return name → (description, classes). `inherited` adds members from other libraries."""
    found = {}
    for base in reversed(cls.__mro__):
        if is_concord(base):
            found |= _declared_members(base)
        elif inherited:
            found = {name: ("", []) for name, _ in _instance_attributes(base)} | found
            found |= {name: inspect_value(it, method=True) for name, it in _public(vars(base))}
    if hasattr(cls, "_meta"):
        if not inherited:
            found = {
                name: it for name, it in found.items() if it[0] and is_concord(getattr(cls, name))
            }
        found |= {field.name: ("", []) for field in cls._meta.fields}
        for manager in cls._meta.managers:
            found[manager.name] = inspect_value(manager._queryset_class)
    for base in cls.__mro__[1:]:
        if base.__module__ in ("builtins", "queue", "coordination.exceptions") or (
            base.__name__ in ("BaseCache", "Model")
        ):
            found[f"(subclass of {base.__name__})"] = ("", [])
    found.pop("(subclass of object)", None)
    if issubclass(cls, tuple):
        found[f"(unpacks to {', '.join(cls._fields)})"] = ("", [])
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
    except (OSError, TypeError):
        return []
    return re.findall(r"self\.([a-z]\w*)(?:: ([^=\n]+))?(?= = |, self)", source)


def _declared_members(cls):
    found = {name: inspect_value(value, method=True) for name, value in _public(vars(cls))}
    # Python calls these itself, so only their results matter.
    found |= {name: ("", found[name][1]) for name in PROTOCOLS & found.keys()}
    if issubclass(cls, enum.Enum):
        return found | {name: inspect_value(member) for name, member in cls.__members__.items()}
    for name, annotation in _instance_attributes(cls):
        found.setdefault(name, ("", annotated_classes(annotation, cls.__module__)))
    has_fields = dataclasses.is_dataclass(cls) or issubclass(cls, tuple)
    for name, annotation in _public(inspect.get_annotations(cls)):
        if has_fields or name not in found:
            found[name] = ("", annotated_classes(annotation, cls.__module__))
    return found


def record(tree):
    """Return route → description. Each class is listed once, under the shortest route to it.

    Like the API reference in `tree`, this leaves out internal members, and the constructors of
    classes that programs only receive.
    """
    manual = runpy.run_path(tree / "docs/generator/public_names.py")
    routes, seen, pending = {}, set(), deque()
    reference = (tree / "docs/reference/api.md").read_text()
    for path in import_paths(reference, manual["public_names"]):
        is_constructed = path.rpartition(".")[2] in manual["CONSTRUCTED"]
        is_constructed |= dataclasses.is_dataclass(resolve_name(path))
        pending.append((path, *inspect_path(path, constructor=is_constructed)))
    while pending:
        route, routes[route], classes = pending.popleft()
        if re.split(r"[. ]", route)[-1] in OPAQUE:
            continue
        for cls in classes:
            if cls not in seen:
                seen.add(cls)
                own = members(cls, inherited=False)
                names = [name for name in own if name not in manual["INTERNAL_MEMBERS"]]
                pending += [(route + STEP + name, *own[name]) for name in names]
    return routes


def follow(route, *, constructor):
    """Return the description of what a route reaches now, or None if it reaches nothing."""
    path, *steps = route.split(STEP)
    try:
        description, classes = inspect_path(path, constructor=constructor)
    except (ImportError, AttributeError, KeyError):  # the last is from the proxy of a Celery task
        return None
    for step in steps:
        matches = [it[step] for cls in classes if step in (it := members(cls, inherited=True))]
        if not matches:
            return None
        description, classes = matches[-1][0], [cls for _, each in matches for cls in each]
    return description

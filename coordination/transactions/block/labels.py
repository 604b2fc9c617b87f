"""Names a block for the dashboard. Nothing else is decided from stack frames."""

import sys
import sysconfig
from functools import cache
from types import FrameType
from typing import Any

from django.core.management import BaseCommand
from django.db.transaction import Atomic
from django.http import HttpRequest

from coordination.exceptions import InvalidName
from coordination.kernel import callables, names

_FRAMEWORKS = {"asgiref", "celery", "coordination", "django", *sys.stdlib_module_names}
_UNNAMED = "atomic"
_ANY_COMMAND = "Command.handle"


def shorten(qualified_name: str) -> str:
    """Return a function's name as a valid name of a transaction."""
    name = qualified_name.rpartition("<locals>.")[2]
    try:
        return names.validate_name(name.encode()[: names.NAME_BYTES_MAX].decode(errors="ignore"))
    except InvalidName:  # a label must not fail the commit
        return _UNNAMED


def of_caller(frame: FrameType) -> str:
    """Return the name of the function that entered `distributed_atomic()`."""
    while frame.f_globals.get("__name__") == "contextlib" and frame.f_back is not None:
        frame = frame.f_back
    return _of_frame(frame)


def of_atomic(frame: FrameType | None) -> str:
    """Return the nearest view, command or function of the project around an `atomic()`.

    If there is none, as in a project that is installed as a package, a library's function counts.
    """
    in_library = None
    while frame is not None:
        name, module = _code_of(frame)
        if module.partition(".")[0] not in _FRAMEWORKS and name != _ANY_COMMAND:
            if not _is_installed(module):
                return (in_library or name) if frame.f_code.co_name == "<module>" else name
            in_library = in_library or name
        # `isinstance` would evaluate a lazy object.
        request = frame.f_locals.get("request")
        if issubclass(type(request), HttpRequest) and (view := _of_request(request)):
            return view
        owner = type(frame.f_locals.get("self"))
        if issubclass(owner, BaseCommand):
            return in_library or shorten(owner.__module__.rpartition(".")[2])
        frame = frame.f_back
    return in_library or _UNNAMED


def _code_of(frame: FrameType) -> tuple[str, str]:
    """Return the name and module of a frame's function, or of the one that `@atomic` decorates."""
    if not issubclass(type(frame.f_locals.get("self")), Atomic):
        return _of_frame(frame), frame.f_globals.get("__name__", "")
    # Any other method of `Atomic` is a library's wrapper.
    return _of_function(frame.f_locals.get("func", Atomic))


def _of_function(function: Any) -> tuple[str, str]:
    named = getattr(function, "view_class", None) or getattr(function, "cls", None)
    named = callables.named_layer(named or function)
    name = named.__qualname__
    if isinstance(named, type) and not name.endswith(named.__name__):
        name = named.__name__  # REST framework's @api_view renames its class after the function
    return shorten(name), getattr(named, "__module__", None) or ""


def _of_request(request: Any) -> str | None:
    match = getattr(request, "resolver_match", None)
    if match is None:
        return None
    name, module = _of_function(match.func)
    is_generic = module.startswith("django.") or match.app_name == "admin"
    return shorten(match.view_name) if is_generic else name


def _of_frame(frame: FrameType) -> str:
    if frame.f_code.co_name == "<module>":
        return shorten(frame.f_globals.get("__name__", "<module>"))
    return shorten(frame.f_code.co_qualname)


@cache
def _is_installed(module: str) -> bool:
    path = getattr(sys.modules.get(module), "__file__", None) or ""
    return path.startswith((sysconfig.get_path("purelib"), sysconfig.get_path("platlib")))

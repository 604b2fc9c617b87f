"""Records the functions that Concord's decorators have registered and returned unchanged.

A decorator above such a one wraps only direct calls, which `@locked` must be able to notice.
"""

from typing import Final

_decorators: Final[dict[int, tuple[object, str]]] = {}
"""Each function and its decorator's name, by `id`, because a callable may be unhashable."""


def note(function: object, decorator: str) -> None:
    """Record that `decorator`, such as "@consumer", has registered `function` for good."""
    _decorators[id(function)] = (function, decorator)


def decorator_of(function: object) -> str | None:
    """Return the name of the decorator that has registered `function`, if there is one."""
    entry = _decorators.get(id(function))
    return None if entry is None else entry[1]

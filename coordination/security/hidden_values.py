"""Finds the secrets in the arguments of a call, so that they can be masked wherever they recur."""

from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from coordination.security.parameters import Parameters
from coordination.security.quoted_secrets import Secrets
from coordination.security.redaction import MASK, is_enabled, is_secret_name, keyed_secrets, redact

_DEPTH_MAX: Final = 200
_COLLECTIONS: Final = (list, tuple, set, frozenset, deque)


class SecretFinder:
    """Collects the hidden values of one call. Its methods return copies without those values."""

    def __init__(self) -> None:
        self._hidden: list[Any] = []
        self._unnamed: list[Any] = []

    @property
    def has_secrets(self) -> bool:
        """Whether REDACT or the caller hides a value. An unknown task's arguments do not count."""
        return bool(self._hidden)

    def secrets(self) -> Secrets:
        """Return the texts of all hidden values, also of an unknown task's arguments."""
        return Secrets(_texts([*self._hidden, *self._unnamed]))

    def hide(self, value: Any, *, substitute: str = "") -> None:
        """Note each part of `value` as hidden, unless the caller's `substitute` shows it."""
        for leaf in _leaves(value, {}):
            if not substitute or any(text not in substitute for text in _texts([leaf])):
                self._hidden.append(leaf)

    def scan(self, value: Any) -> None:
        """Note the values of the secret keys in `value`, at any depth."""
        for secret in _named_secrets(value, {}):
            self.hide(secret)

    def positional(
        self,
        args: Sequence[Any],
        parameters: Parameters | None,
        *,
        keywords: Collection[str] = (),
        shifts: Iterable[int] = (0,),
    ) -> list[Any]:
        """Mask the arguments whose parameters have secret names, or all if those are unknown."""
        if not args or not is_enabled():
            return list(args)
        bound = parameters and parameters.bind(len(args), keywords, shifts)
        if bound is None:
            if parameters and any(map(is_secret_name, parameters.all_names)):
                self.hide(args)
            else:
                self._unnamed += _leaves(args, {})
            return [MASK] * len(args)
        masked = list(args)
        for position, names in enumerate(bound):
            if any(map(is_secret_name, names)):
                self.hide(args[position])
                masked[position] = MASK
        return masked

    def masked(self, value: Any) -> Any:
        """Mask the secret keys in a JSON-like value, and each hidden value that recurs in it."""
        return Secrets(_texts(self._hidden)).mask_value(redact(value))


def secrets_in(*values: Any) -> Secrets:
    """Return the values of the secret keys in data that has no positional arguments."""
    finder = SecretFinder()
    finder.scan(values)
    return finder.secrets()


def _named_secrets(value: Any, visited: dict[int, Any], depth: int = 0) -> Iterator[Any]:
    if isinstance(value, str):
        yield from keyed_secrets(value)
    elif isinstance(value, bytes):
        with suppress(UnicodeDecodeError):
            yield from keyed_secrets(value.decode())
    elif depth > _DEPTH_MAX:
        yield value
    else:
        for name, part in _parts(value, visited):
            if name is not None and is_secret_name(str(name)):
                yield part
            else:
                yield from _named_secrets(part, visited, depth + 1)


def _leaves(value: Any, visited: dict[int, Any], depth: int = 0) -> Iterator[Any]:
    """Yield the parts of a value that can give something away."""
    if value is None or isinstance(value, bool) or depth > _DEPTH_MAX:
        return
    is_empty = isinstance(value, str | bytes) and (not value or value == MASK)
    if not (is_empty or isinstance(value, (Mapping, *_COLLECTIONS))):
        yield value
    for _name, part in _parts(value, visited):
        yield from _leaves(part, visited, depth + 1)


def _parts(value: Any, visited: dict[int, Any]) -> Iterable[tuple[Any, Any]]:
    """Return the name, if any, and the value of each part. A pickle can have objects and cycles."""
    if isinstance(value, str | bytes | int | float | None) or id(value) in visited:
        return ()
    visited[id(value)] = value
    if isinstance(value, Mapping):
        return value.items()
    if isinstance(value, tuple) and hasattr(value, "_fields"):
        return zip(value._fields, value, strict=False)
    if isinstance(value, _COLLECTIONS):
        return ((None, item) for item in value)
    fields = {} if callable(value) else getattr(value, "__dict__", {})
    return [(name, field) for name, field in fields.items() if not name.startswith("_")]


def _texts(leaves: Iterable[Any]) -> Iterator[str]:
    for leaf in leaves:
        if isinstance(leaf, bytes | bytearray):
            yield leaf.decode(errors="replace")
            yield repr(bytes(leaf))[2:-1]
        else:
            with suppress(Exception):  # the project's `__str__` may raise
                yield str(leaf)

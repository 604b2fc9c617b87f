"""Reads a caller's iterable up to a limit, so that an endless one cannot exhaust the memory."""

from collections.abc import Iterable, Iterator, Sized
from itertools import islice
from typing import Final

from coordination.exceptions import InvalidArgument
from coordination.kernel.reprs import short_repr

ITERATOR_ITEMS_MAX: Final = 1_000_000
"""The limit of a call that takes any number of items, if they are not in memory yet."""


def list_of[T](items: Iterable[T], *, what: str, count_max: int | None = None) -> list[T]:
    """Return the items as a list. `bounded` describes the parameters and the errors."""
    if type(items) is list and (count_max is None or len(items) <= count_max):
        return items.copy()
    return list(bounded(items, what=what, count_max=count_max))


def bounded[T](items: Iterable[T], *, what: str, count_max: int | None = None) -> Iterator[T]:
    """Return an iterator that reads at most one item beyond the limit.

    Without `count_max`, a collection may have any length, and a lazy iterable may yield
    `ITERATOR_ITEMS_MAX` items. Raises InvalidArgument if the argument named `what` is not
    iterable, or has too many items.
    """
    try:
        iterator = iter(items)
    except TypeError:
        raise InvalidArgument(
            f"{what} must be a list or another iterable, not {short_repr(items)}."
        ) from None
    if count_max is None and is_in_memory(items):
        return iterator
    return _until_limit(iterator, what, count_max)


def is_in_memory(items: object) -> bool:
    """Return whether an iterable has all its items already, so that it is known to end."""
    return isinstance(items, Sized) and not isinstance(items, range)


def _until_limit[T](iterator: Iterator[T], what: str, count_max: int | None) -> Iterator[T]:
    limit = ITERATOR_ITEMS_MAX if count_max is None else count_max
    yield from islice(iterator, limit)
    for _surplus in iterator:
        source = " from an iterator" if count_max is None else ""
        alternative = ", or pass a list" if count_max is None else ""
        raise InvalidArgument(
            f"A call takes at most {limit} items{source}, but `{what}` has more. Split the "
            f"batch{alternative}."
        )

"""A `repr` for error messages that is short and quick for any value."""

import reprlib
from itertools import islice

_INT_BITS_MAX = 1000


class _BoundedRepr(reprlib.Repr):
    """`reprlib.Repr`, which also bounds subclasses of containers and keeps the order of keys."""

    def __init__(self, length: int) -> None:
        super().__init__()
        self.maxlevel = 3
        self.maxstring = self.maxother = length
        self.maxlist = self.maxtuple = self.maxset = self.maxfrozenset = self.maxdict = 10

    def repr1(self, x: object, level: int) -> str:
        if type(x) in (str, bytes, bytearray):
            return repr(x[: self.maxstring])  # type: ignore[index]
        if isinstance(x, dict):
            return self._dict(x, level)
        if isinstance(x, list):
            return self.repr_list(x, level)
        if isinstance(x, int) and x.bit_length() > _INT_BITS_MAX:
            return f"<an integer of {x.bit_length()} bits>"
        if type(x) in (tuple, set, frozenset):
            return super().repr1(x, level)
        try:
            return repr(x)[: self.maxother]
        except Exception:  # noqa: BLE001 - the error that is being reported matters more
            return f"<{type(x).__name__}>"

    def _dict(self, items: dict[object, object], level: int) -> str:
        if items and level <= 0:
            return "{...}"
        shown = [
            f"{self.repr1(key, level - 1)}: {self.repr1(value, level - 1)}"
            for key, value in islice(items.items(), self.maxdict)
        ]
        return "{" + ", ".join(shown + ["..."] * (len(items) > self.maxdict)) + "}"


def short_repr(value: object, length: int = 80) -> str:
    """Return at most `length` characters of the value's `repr`.

    Unlike the built-in `repr`, this is safe for extreme values. The built-in raises RecursionError
    for deep nesting and ValueError for a huge integer, and it takes exponential time on lists that
    hold the same list twice at each level.
    """
    if type(value) is str:
        return repr(value[:length])[:length]
    return _BoundedRepr(length).repr(value)[:length]

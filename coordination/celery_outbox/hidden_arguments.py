"""Finds what REDACT and the options `argsrepr` and `kwargsrepr` hide in a Celery message."""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from celery.app.task import Context
from celery.utils.saferepr import saferepr

from coordination.celery_outbox.outgoing import SUBSTITUTES_HEADER
from coordination.security.hidden_values import SecretFinder
from coordination.security.parameters import Parameters, parameters_of
from coordination.security.redaction import MASK

OPTIONS: Final = {"args": "argsrepr", "kwargs": "kwargsrepr"}
CELERYS_CHARS_MAX: Final = 1_024
_PUNCTUATION: Final = re.compile(r" at 0x[0-9a-f]+|[()\[\],' ]")
"""JSON turns tuples into lists, and all keys into strings. An unpickled object moves in memory."""
_DEPTH_MAX: Final = 100
_SHIFTS: Final = {
    **dict.fromkeys(("chain", "chord", "callbacks", "link"), (1,)),
    **dict.fromkeys(("errbacks", "link_error"), (1, 3)),
}
"""How many arguments Celery puts before those of a signature in each of a call's options."""
_ANY_SHIFT: Final = (0, 1)
_CELERYS_HEADERS: Final = frozenset(
    {*vars(Context), *OPTIONS.values(), "lang", "task", "compression", "stamped_headers"}
)

type FindParameters = Callable[[str], Parameters | None]


class CanvasCall(NamedTuple):
    """A decoded message, or a running task's request."""

    name: str
    args: Any
    kwargs: Any
    options: Mapping[str, Any]
    """Its chain, chord and links, and its "headers"."""
    substitutes: Mapping[str, str]


class MaskedArguments(NamedTuple):
    """What a viewer may see of a call, and what was found in it."""

    args: Any
    kwargs: Any
    found: SecretFinder


def mask(call: CanvasCall, find_parameters: FindParameters) -> MaskedArguments:
    """Mask a call's arguments. Its successors and headers count for what is `found`."""
    canvas = _CanvasMasker(find_parameters)
    args, kwargs, _successors = canvas.mask_call(call, shifts=(0,), depth=0)
    args, kwargs = canvas.finder.masked([args, kwargs])
    return MaskedArguments(args, kwargs, canvas.finder)


def find(call: CanvasCall, find_parameters: FindParameters) -> SecretFinder:
    """Return what is hidden in a call, its successors and its headers."""
    canvas = _CanvasMasker(find_parameters)
    canvas.mask_call(call, shifts=(0,), depth=0)
    return canvas.finder


def successor_names(options: Mapping[str, Any]) -> set[str]:
    """Return the tasks with positional arguments in a call's chain, chord and links."""
    names = set()
    pending = [canvas for option in _SHIFTS if (canvas := options.get(option))]
    visited = set()
    while pending:
        if not (canvas := pending.pop()) or id(canvas) in visited:
            continue
        visited.add(id(canvas))
        if isinstance(canvas, list | tuple):
            pending.extend(canvas)  # `+=` would make `pending` one of Celery's lazy lists
        elif isinstance(canvas, dict) and "task" in canvas:
            if canvas.get("args"):
                names.add(canvas["task"])
            pending += map((canvas.get("options") or {}).get, _SHIFTS)
            if canvas.get("subtask_type"):
                pending += map(canvas["kwargs"].get, ("tasks", "header", "body"))
    return names


@lru_cache(maxsize=4_096)
def parameters_of_task(task: Any) -> Parameters | None:
    """Return the positional parameters of a task, or None for a task that is not known."""
    return None if task is None else parameters_of(task.run)


def registered_in(app: Any) -> FindParameters:
    """Return a look-up among the app's tasks that imports nothing."""
    return lambda name: parameters_of_task(app._tasks.get(name))


def texts(headers: Mapping[str, Any]) -> dict[str, str]:
    """Return the texts that a message has for its "args" and its "kwargs"."""
    own = {name: headers.get(option) for name, option in OPTIONS.items()}
    noted = headers.get(SUBSTITUTES_HEADER)
    found = own | (dict(noted) if isinstance(noted, Mapping) else {})
    return {name: str(found[name]) for name in OPTIONS if found[name] is not None}


def substitutes(headers: Mapping[str, Any], call: Mapping[str, Any]) -> dict[str, str]:
    """Return those of a message's `texts` that the caller has chosen.

    Without `SUBSTITUTES_HEADER`, they are compared. A wrong guess can only hide too much.
    """
    if isinstance(noted := headers.get(SUBSTITUTES_HEADER), Mapping):
        return {name: text for name, text in texts(headers).items() if name in noted}
    return differing_texts(headers, call)


def differing_texts(headers: Mapping[str, Any], call: Mapping[str, Any]) -> dict[str, str]:
    """Return those of a message's `texts` that Celery would not write for these values."""
    found = texts(headers).items()
    return {name: text for name, text in found if not _is_celerys_text(text, call.get(name))}


def _is_celerys_text(text: str, value: Any) -> bool:
    plain = _PUNCTUATION.sub("", text)
    forms = (value, tuple(value)) if isinstance(value, list) else (value,)
    limits = (CELERYS_CHARS_MAX, len(text) + CELERYS_CHARS_MAX)
    texts = (saferepr(form, limit) for form in forms for limit in limits)
    return any(_PUNCTUATION.sub("", own) == plain for own in texts)


class _CanvasMasker:
    """Applies each task's parameters and substitutes to the signatures that a call contains."""

    def __init__(self, find_parameters: FindParameters) -> None:
        self.finder = SecretFinder()
        self._find_parameters = find_parameters
        self._open: set[int] = set()

    def mask_call(self, call: CanvasCall, *, shifts: Sequence[int], depth: int) -> list[Any]:
        """Return the call's args, kwargs and successors. Secret keys are yet to be masked."""
        finder = self.finder
        args = list(call.args or ())
        kwargs = dict(call.kwargs or {})
        finder.scan([args, kwargs, _custom_headers(call.options.get("headers"))])
        successors = {
            option: self._nested(call.options[option], option_shifts, depth)
            for option, option_shifts in _SHIFTS.items()
            if option in call.options
        }
        nested_args = self._nested(args, _ANY_SHIFT, depth)
        shown: dict[str, Any] = {
            "args": self._positional(call.name, nested_args, kwargs, shifts),
            "kwargs": self._keywords(call.name, kwargs, shifts, depth),
        }
        for name, real in (("args", args), ("kwargs", kwargs)):
            if name in call.substitutes:
                finder.hide(real, substitute=call.substitutes[name])
        shown |= call.substitutes
        return [shown["args"], shown["kwargs"], successors]

    def _positional(
        self, name: str, args: Sequence[Any], kwargs: Mapping[str, Any], shifts: Sequence[int]
    ) -> list[Any]:
        parameters = self._find_parameters(name) if args else None
        return self.finder.positional(args, parameters, keywords=kwargs, shifts=shifts)

    def _keywords(
        self, name: str, kwargs: dict[str, Any], shifts: Sequence[int], depth: int
    ) -> dict[str, Any]:
        shown: dict[str, Any] = self._nested(kwargs, sorted({*shifts, *_ANY_SHIFT}), depth)
        match name, shown:  # these call another task once for each item
            case "celery.map", {"task": {"task": str(task)}, "it": [*items]}:
                shown["it"] = [self._positional(task, [item], {}, (0,))[0] for item in items]
            case (
                ("celery.starmap" | "celery.chunks"),
                {"task": {"task": str(task)}, "it": [*items]},
            ):
                shown["it"] = [self._positional(task, _as_list(item), {}, (0,)) for item in items]
        return shown

    def _nested(self, value: Any, shifts: Sequence[int], depth: int) -> Any:
        if not isinstance(value, dict | list | tuple):
            return value
        if id(value) in self._open:  # a pickle can have cycles
            return MASK
        if depth > _DEPTH_MAX:
            self.finder.hide(value)
            return MASK
        self._open.add(id(value))
        try:
            return self._container(value, shifts, depth)
        finally:
            self._open.remove(id(value))

    def _container(self, value: Any, shifts: Sequence[int], depth: int) -> Any:
        match value:
            case {"task": str(name), "args": [*_], "kwargs": dict(), "options": dict(options)}:
                call = CanvasCall(name, value["args"], value["kwargs"], options, texts(options))
                own_shifts = (0,) if value.get("immutable") else shifts
                args, kwargs, successors = self.mask_call(call, shifts=own_shifts, depth=depth + 1)
                return {**value, "args": args, "kwargs": kwargs, "options": options | successors}
            case dict():
                return {key: self._nested(item, shifts, depth + 1) for key, item in value.items()}
        return [self._nested(item, shifts, depth + 1) for item in value]


def _as_list(item: Any) -> list[Any]:
    return list(item) if isinstance(item, list | tuple) else [item]


def _custom_headers(headers: Any) -> dict[str, Any]:
    items = headers.items() if isinstance(headers, Mapping) else ()
    return {
        key: value
        for key, value in items
        if key not in _CELERYS_HEADERS and not str(key).startswith("concord_")
    }

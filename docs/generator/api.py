"""Renders the public names of a module."""

import dataclasses
import enum
import inspect
import types
from collections import defaultdict
from collections.abc import Iterator
from importlib import import_module
from typing import Any

import coordination
from docs.generator.conventions import without_conventions, without_explanation
from docs.generator.definitions import Definition, class_docstring, read_function, read_members
from docs.generator.markdown import code_list, from_docstring, inline, list_item
from docs.generator.public_names import CONSTRUCTED, INTERNAL_MEMBERS, public_names

#: Members that stay compatible but get no entry: another library documents them, or only Concord
#: needs them. A class's name limits the rule to that class and its subclasses.
UNLISTED = """
    allow_migrate changeform_view collect db_for_read delete_model delete_queryset delete_view
    filter form_valid full_clean get_fields get_form get_form_class get_formset run_validation
    save_formset save_model setUpClass
    accepted_nodes allows call expire message_copy producer publish_again refusal remaining_ms
    saved see signatures started stored_signatures SharedDatabaseScheduler.reserve
    CoherentCache.add CoherentCache.clear CoherentCache.close CoherentCache.delete CoherentCache.get
    CoherentCache.incr CoherentCache.touch incr_version iter_keys persist pttl WriteNotifyCache.ttl
    FencedQuerySet.create FencedQuerySet.delete VersionedQuerySet.delete
    VersionedQuerySet.get_or_create VersionedQuerySet.update VersionedQuerySet.update_or_create
    VersionedSerializerMixin.save VersionedSerializerMixin.update
    ModelSource.delete ModelSource.load ModelSource.store ModelSource.verify
""".split()  # noqa: SIM905


class ApiReference:
    """Renders the parts of one page in order, and describes each inherited member only once."""

    def __init__(self) -> None:
        self._described_in: dict[tuple[type, str], str] = {}

    def render(self, selection: str) -> str:
        path, names = public_names(selection)
        blocks = []
        errors = []
        for name in names:
            value = getattr(import_module(path), name)
            if path == "coordination.exceptions" and value is not coordination.CoordinationError:
                errors.append(value)
                continue
            shortest = "coordination" if getattr(coordination, name, None) is value else path
            blocks += [f"### `{shortest}.{name}`", *self._blocks(name, value)]
        if errors:
            blocks += _error_table(errors)
        return "\n\n".join(filter(None, blocks))

    def _blocks(self, name: str, value: Any) -> Iterator[str]:
        if hasattr(value, "_queryset_class"):  # from Manager.from_queryset(), so it has no source
            yield f"A model manager with the methods of `{value._queryset_class.__name__}`."
        elif inspect.isclass(value):
            yield from self._class(value)
        elif inspect.isfunction(value):
            yield from _call(name, read_function(value))
        elif isinstance(value, types.UnionType):
            yield f"One of {code_list([cls.__name__ for cls in value.__args__])}."
        elif isinstance(value, enum.Enum):
            member = read_members(type(value))[value.name]
            yield from_docstring(member.docstring or class_docstring(type(value)))
        else:  # like `lock`: an instance that is called, and also has methods
            yield from _call(name, read_members(type(value))["__call__"])
            yield self._members(type(value), prefix=f"{name}.")

    def _class(self, cls: type) -> Iterator[str]:
        yield without_explanation(cls.__name__, from_docstring(class_docstring(cls)))
        constructor = read_members(cls).get("__init__")
        if constructor and cls.__name__ in CONSTRUCTED:
            yield from _call(cls.__name__, constructor)
        if issubclass(cls, Exception):
            bases = _other_bases(cls)
            yield f"Subclasses {code_list(bases)}." if bases else ""
        if issubclass(cls, enum.Enum):
            yield f"Members: {code_list([member.name for member in cls])}."
        else:
            yield self._members(cls)

    def _members(self, cls: type, prefix: str = "") -> str:
        members = _documented_members(cls)
        twins = [name for name in members if _is_async_twin(cls, name)]
        plain_fields = [name for name, (_, member) in members.items() if not member.docstring]
        items = []
        inherited = defaultdict(list)
        for name, (owner, member) in members.items():
            if name in twins or name in plain_fields:
                continue
            described_in = self._described_in.setdefault((owner, name), cls.__name__)
            if described_in == cls.__name__:
                items.append(_member(prefix, member))
            else:
                inherited[described_in].append(name)
        if plain_fields:
            items.append(f"- {'Other fields' if items else 'Fields'}: {code_list(plain_fields)}.")
        items += [f"- As in `{other}`: {code_list(names)}." for other, names in inherited.items()]
        if twins:
            items.append(f"- Async: {code_list(twins)}.")
        return "\n".join(items)


def _error_table(errors: list[type]) -> Iterator[str]:
    """Yield one table for the subclasses of `CoordinationError`, and then their attributes."""
    rows = ["| exception | also a | meaning |", "| --- | --- | --- |"]
    attributes = []
    for error in errors:
        name = error.__name__
        meaning = inline(class_docstring(error))
        rows.append(f"| `{name}` | {code_list(_other_bases(error))} | {meaning} |")
        members = _documented_members(error).values()
        attributes += [_member(f"{name}.", member) for _, member in members]
    yield "### Subclasses of `CoordinationError`"
    yield "\n".join(rows)
    yield "\n".join(attributes)


def _other_bases(error: type) -> list[str]:
    common = (Exception, coordination.CoordinationError)
    names = []
    for base in error.__bases__:
        if base.__module__.startswith("coordination.connections."):  # which is private
            names += _other_bases(base)
        elif base not in common:
            names.append(base.__name__)
    return names


def _call(name: str, function: Definition) -> Iterator[str]:
    yield f"`{'async ' if function.is_async else ''}{name}{function.signature}`"
    yield without_explanation(name, without_conventions(from_docstring(function.docstring)))


def _member(prefix: str, member: Definition) -> str:
    title = f"**`{'async ' if member.is_async else ''}{prefix}{member.name}{member.signature}`**"
    return list_item(f"{title} {from_docstring(member.docstring)}".replace("\n\n- ", "\n- "))


def _is_async_twin(cls: type, name: str) -> bool:
    is_async = inspect.iscoroutinefunction(getattr(cls, name, None))
    return is_async and name.startswith("a") and hasattr(cls, name[1:])


def _is_listed(cls: type, name: str) -> bool:
    spellings = {name, *(f"{base.__name__}.{name}" for base in cls.__mro__)}
    return not name.startswith("_") and spellings.isdisjoint([*INTERNAL_MEMBERS, *UNLISTED])


def _documented_members(cls: type) -> dict[str, tuple[type, Definition]]:
    """Return Concord's public members of the class, each with the base that defines it."""
    has_fields = dataclasses.is_dataclass(cls) or issubclass(cls, tuple)
    members = {}
    for base in cls.__mro__:
        if not base.__module__.startswith("coordination.") or base.__name__.startswith("_"):
            continue
        for name, member in read_members(base).items():
            if _is_listed(cls, name) and (member.docstring or has_fields):
                members.setdefault(name, (base, member))
    return members

"""From what was enlisted to branches: who runs where, and in which form."""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from celery import current_app
from django.db import connections

from coordination import conf
from coordination.connections import tenants
from coordination.exceptions import InvalidArgument
from coordination.kernel.arguments import json_arguments
from coordination.kernel.names import validate_name
from coordination.kernel.nearest import unknown_message
from coordination.transactions import tenancy
from coordination.transactions.coordinator import store
from coordination.transactions.ordering import Order, Rank, Step
from coordination.transactions.participants import Participant, find, lookup, named
from coordination.transactions.types import ROW, Form, Mode, NewBranch, Protocol

LOCAL = ("postgresql", "sqlite")
VENDORS = {Mode.XA: ("postgresql",), Mode.TCC: LOCAL, Mode.SAGA: LOCAL}
"""Databases each mode works on."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Enlisted:
    """A participant with its arguments, checked. Equal when it is the same work."""

    participant: str
    node: str
    using: str
    mode: Mode
    inline: bool
    args_json: str
    undoable: bool = True
    """Whether an abort can undo it; of a participant that is not known here, it is believed. What
    it cannot undo is a last resource, or the pivot of a saga or behind it."""


def enlisted(participant: str, args: Mapping[str, Any]) -> Enlisted:
    """Check a participant and its arguments as far as this process can.

    Raises InvalidName, UnknownParticipant, InvalidArgument.
    """
    participant = validate_name(participant, what="participant name")
    settings = conf.current()
    known = find(participant)
    if known is not None and known.place is not None:
        return _placed(known, args)
    tenancy.reject_key(args, participant=participant)
    args_json = json_arguments(
        args,
        what=f"participant {participant!r}",
        bytes_max=settings.transactions.arguments_bytes_max,
    )
    node = settings.node_of_participant(participant)
    if known is None and (node is None or node == settings.node):
        known = lookup(participant)  # raises, naming the nearest
    if known is not None:
        known.check_arguments(args)
        if known.mode is not Mode.HTTP:
            _require_usable(known.name, known.using, known.mode)
    part = Enlisted(
        participant=participant,
        node=settings.node if node is None else node,
        using=known.using if known is not None else "",
        mode=known.mode if known is not None else Mode.XA,
        inline=node is None or (node == settings.node and current_app.conf.task_always_eager),
        args_json=args_json,
        undoable=known is None or known.mode is not Mode.SAGA or known.cancel is not None,
    )
    return in_current_tenant(part)


def in_current_tenant(part: Enlisted) -> Enlisted:
    """Record the caller's tenant in a branch that has none. Other projects have their own."""
    if not tenants.aliases() or part.mode is Mode.HTTP or part.node != conf.current().node:
        return part
    if (known := find(part.participant)) is not None and known.place is not None:
        return part  # queues and counters are shared by all tenants
    return replace(part, args_json=tenancy.json_with_tenant(part.args_json))


def _placed(known: Participant, args: Mapping[str, Any]) -> Enlisted:
    """One whose place follows from its arguments. It lives here, as its stores do."""
    assert known.place is not None
    place = known.place(args)
    _require_usable(known.name, place.using, place.mode)
    name = named(known.name, place.subject)
    return Enlisted(
        participant=name,
        node=conf.current().node,
        using=place.using,
        mode=place.mode,
        inline=True,
        args_json=json_arguments(
            place.args,
            what=f"participant {name!r}",
            bytes_max=conf.current().transactions.arguments_bytes_max,
        ),
    )


def remedy(vendor: str) -> str:
    """What to do with a participant whose mode its database cannot do."""
    if vendor not in LOCAL:
        return f"Participants work on {' and '.join(LOCAL)}, or in a service of their own, by HTTP."
    return (
        "Only PostgreSQL prepares transactions: subclass coordination.TCC, or pass mode='last' to "
        "the one that is to commit last."
    )


def _require_usable(name: str, using: str, mode: Mode) -> None:
    """Its database is there and can do what its mode needs."""
    if using not in connections:
        raise InvalidArgument(unknown_message("database", using, connections), name=name)
    vendor = connections[using].vendor
    if vendor not in VENDORS[mode]:
        raise InvalidArgument(
            f"participant {name!r} is mode {mode.value!r} on {using!r}, a {vendor} database. "
            f"{remedy(vendor)}",
            name=name,
            store=using,
        )


def step(
    part: Enlisted, order: Order | None, after: Iterable[Step] | None, *, pivot: bool
) -> tuple[int, ...]:
    """What a step comes after, by number. `order`: that of a saga, None elsewhere.

    Raises InvalidArgument where it may not stand.
    """
    if order is None:
        if after is not None or pivot:
            raise InvalidArgument(
                'after and pivot order the steps of a saga; pass protocol="saga".',
                name=part.participant,
            )
        numbers: tuple[int, ...] = ()
    else:
        numbers = order.check(after, pivot=pivot)
    if order is not None and not part.undoable and not (pivot or order.is_behind(numbers)):
        raise InvalidArgument(
            f"participant {part.participant!r} has no compensate: it can only be the pivot of a "
            "saga, or come after it.",
            name=part.participant,
        )
    return numbers


def require_seat(
    part: Enlisted, others: Sequence[Enlisted], *, protocol: Protocol, register: str
) -> None:
    """Raise InvalidArgument unless `part` may be a last resource, if it cannot but be one."""
    if part.undoable:
        return
    what = f"participant {part.participant!r} can be neither prepared nor undone: its own commit"
    if protocol is not Protocol.TWO_PHASE:
        raise InvalidArgument(
            f"{what} decides, which protocol {protocol.value!r} leaves to others. It can be the "
            'last resource of a "2pc", or the pivot of a "saga".',
            name=part.participant,
        )
    if register != ROW:
        raise InvalidArgument(
            f"{what} decides, and not the register {register!r}. Pass register={ROW!r}.",
            name=part.participant,
        )
    before = next((other for other in others if not other.undoable), None)
    if before is not None:
        raise InvalidArgument(
            f"{what} decides, and so does that of {before.participant!r}. A transaction has one "
            "last resource: make one of them a TCC, or a Saga with compensate.",
            name=part.participant,
        )


def branches(
    parts: Sequence[Enlisted],
    *,
    coordinator: str,
    ranks: Sequence[Rank] | None = None,
    whole: bool = False,
) -> tuple[NewBranch, ...]:
    """Number the branches from 1 and give each its form. `coordinator` is its tables' alias.

    Args:
        ranks: those of a saga's branches, whose forms follow from their order.
        whole: every branch goes through all phases; none decides by its own commit.
    """
    if ranks is None:
        forms = [Form.PREPARE] * len(parts) if whole else _forms(parts, coordinator)
        ranks = [Rank((), form) for form in forms]
    return tuple(
        NewBranch(
            seq=index + 1,
            participant=part.participant,
            node=part.node,
            using=part.using,
            mode=part.mode,
            form=rank.form,
            inline=part.inline,
            args=json.loads(part.args_json),
            after=rank.after,
        )
        for index, (part, rank) in enumerate(zip(parts, ranks, strict=True))
    )


def digest(protocol: Protocol, parts: Sequence[Enlisted], ranks: Sequence[Rank] | None) -> str:
    """What tells whether a repeated key came with the same work."""
    told = [protocol.value]
    told += [f"{each.participant}\0{each.args_json}" for each in parts]
    told += map(repr, ranks or ())
    return hashlib.sha256("\0".join(told).encode()).hexdigest()


def _forms(parts: Sequence[Enlisted], coordinator: str) -> list[Form]:
    forms = [Form.PREPARE] * len(parts)
    local = [index for index, part in enumerate(parts) if _may_be_last(part, coordinator)]
    decides = local and (len(parts) == 1 or all(part.inline for part in parts))
    # A last agent updates the coordinator's rows inside its own transaction. Above READ COMMITTED
    # that would conflict with the sweeper and with unrelated transactions.
    if decides and store().atomic_is_read_committed():
        forms[local[-1]] = Form.LAST
    elif len(parts) == 1 and parts[0].mode is Mode.XA and _shares_our_tables(parts[0]):
        forms[0] = Form.ONE_PHASE
    return forms


def _may_be_last(part: Enlisted, coordinator: str) -> bool:
    return part.mode is Mode.XA and part.using == coordinator and _shares_our_tables(part)


def _shares_our_tables(part: Enlisted) -> bool:
    # Another node's alias of the same name may be another database.
    return part.node == conf.current().node

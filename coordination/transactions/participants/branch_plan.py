"""Turns a distributed transaction's `enlist()` calls into branches, one per participant call.

It decides where each branch runs, and which role it has in the commit protocol.
"""

import hashlib
import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from django.db import connections

from coordination import conf
from coordination.connections.celery.names import current_app
from coordination.connections.django_db import tenants
from coordination.exceptions import InvalidArgument
from coordination.kernel.json_values import ARGUMENTS_SETTING, json_arguments
from coordination.kernel.names import validate_identifier
from coordination.kernel.suggestions import unknown_message
from coordination.transactions.core.results import REFERENCES, ItemPath, sources
from coordination.transactions.core.saga_order import Rank, SagaOrder, reference_ranks
from coordination.transactions.core.steps import Step, StepItem
from coordination.transactions.core.types import ROW_REGISTER, Form, Mode, NewBranch, Protocol
from coordination.transactions.participants import tenancy
from coordination.transactions.participants.registry import (
    Participant,
    find,
    lookup,
    name_with_subject,
)
from coordination.transactions.stores.backends import store

BARRIER_VENDORS = ("postgresql", "sqlite")
VENDORS = {Mode.XA: ("postgresql",), Mode.TCC: BARRIER_VENDORS, Mode.SAGA: BARRIER_VENDORS}
"""The database vendors that each mode supports."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Enlistment:
    """A participant with its validated arguments. Two are equal if they describe the same work."""

    participant: str
    node: str
    using: str
    mode: Mode
    inline: bool
    args_json: str
    undoable: bool = True
    """Whether an abort can undo the branch. Assumed true for participants of other nodes.

    If it cannot, the branch's own commit must decide the outcome, as for a last resource or a
    saga's pivot. In a saga, the branch may also run after the pivot.
    """
    sources: tuple[int, ...] = ()
    """The numbers of the steps whose results the arguments refer to."""


def make_enlistment(participant: str, args: Mapping[str, Any]) -> Enlistment:
    """Validate a participant and its arguments as far as this process can.

    Raises InvalidName, UnknownParticipant or InvalidArgument.
    """
    participant = validate_identifier(participant, what="participant name")
    settings = conf.current()
    registered = find(participant)
    if registered is not None and registered.route is not None:
        return _routed_enlistment(registered, args)
    tenancy.reject_key(args, participant=participant)
    if REFERENCES in args:
        raise InvalidArgument(
            f"participant {participant!r}: the argument name {REFERENCES!r} is reserved.",
            name=participant,
        )
    args_json = json_arguments(
        args,
        what=f"participant {participant!r}",
        bytes_max=settings.transactions.arguments_bytes_max,
        setting=ARGUMENTS_SETTING,
        typed=True,
    )
    node = settings.node_of_participant(participant)
    if registered is None and (node is None or node == settings.node):
        registered = lookup(participant)  # raises UnknownParticipant with the closest match
    if registered is not None:
        registered.check_arguments(args)
        if registered.mode is not Mode.HTTP:
            require_usable(registered.name, registered.using, registered.mode)
    enlistment = Enlistment(
        participant=participant,
        node=settings.node if node is None else node,
        using=registered.using if registered is not None else "",
        mode=registered.mode if registered is not None else Mode.XA,
        inline=node is None or (node == settings.node and current_app.conf.task_always_eager),
        args_json=args_json,
        undoable=registered is None
        or registered.mode is not Mode.SAGA
        or registered.cancel is not None,
    )
    return in_current_tenant(enlistment)


def with_references(
    enlistment: Enlistment, found: Sequence[tuple[ItemPath, StepItem]]
) -> Enlistment:
    """Add the references that `extract_steps` found to a branch's arguments."""
    references = [{"at": at, "step": item.step.number, "item": item.path} for at, item in found]
    references.sort(key=lambda reference: json.dumps(reference["at"]))  # as canonical as the rest
    encoded = json_arguments(
        {REFERENCES: references},
        what=f"participant {enlistment.participant!r}",
        bytes_max=conf.current().transactions.arguments_bytes_max,
        setting=ARGUMENTS_SETTING,
    )
    args = json.loads(enlistment.args_json) | json.loads(encoded)
    return replace(enlistment, args_json=json.dumps(args, sort_keys=True), sources=sources(args))


def in_current_tenant(enlistment: Enlistment) -> Enlistment:
    """Add the caller's django-tenants schema to the branch's arguments, unless they have one.

    HTTP services, other nodes, queues and counters do not get the caller's tenant.
    """
    if (
        not tenants.aliases()
        or enlistment.mode is Mode.HTTP
        or enlistment.node != conf.current().node
    ):
        return enlistment
    if (registered := find(enlistment.participant)) is not None and registered.route is not None:
        return enlistment  # queues and counters are shared by all tenants
    return replace(enlistment, args_json=tenancy.json_with_tenant(enlistment.args_json))


def _routed_enlistment(registered: Participant, args: Mapping[str, Any]) -> Enlistment:
    """Enlist a built-in queue or counter participant, whose arguments determine its database.

    It always runs in the caller's process.
    """
    assert registered.route is not None
    route = registered.route(args)
    require_usable(registered.name, route.using, route.mode)
    name = name_with_subject(registered.name, route.subject)
    return Enlistment(
        participant=name,
        node=conf.current().node,
        using=route.using,
        mode=route.mode,
        inline=True,
        args_json=json_arguments(
            route.args,
            what=f"participant {name!r}",
            bytes_max=conf.current().transactions.arguments_bytes_max,
            setting=ARGUMENTS_SETTING,
        ),
    )


def unsupported_vendor_hint(vendor: str) -> str:
    """Return the advice for a participant whose mode does not work on this database vendor."""
    if vendor not in BARRIER_VENDORS:
        return (
            f"Participants work on {' and '.join(BARRIER_VENDORS)}, or in a service called over "
            "HTTP."
        )
    return (
        "Only PostgreSQL prepares transactions: subclass coordination.TCC, or pass mode='last' "
        "to the one participant that should run last and decide the outcome."
    )


def require_usable(name: str, using: str, mode: Mode) -> None:
    """Raise InvalidArgument unless the database exists and supports the mode."""
    if using not in connections:
        raise InvalidArgument(unknown_message("database", using, connections), name=name)
    vendor = connections[using].vendor
    if vendor not in VENDORS[mode]:
        raise InvalidArgument(
            f"participant {name!r} uses the mode {mode.value!r}, but its {vendor} database "
            f"{using!r} does not support that mode. {unsupported_vendor_hint(vendor)}",
            name=name,
            store=using,
        )


def predecessors(
    enlistment: Enlistment, order: SagaOrder | None, after: Iterable[Step] | None, *, pivot: bool
) -> tuple[int, ...]:
    """Return the numbers of the saga steps that must run before this branch.

    `order` is None outside a saga. Raises InvalidArgument for `after` or `pivot` outside a saga,
    and if the step is not allowed at this place in the saga's order.
    """
    if order is None:
        if after is not None or pivot:
            raise InvalidArgument(
                "The arguments `after` and `pivot` order the steps of a saga; pass "
                'protocol="saga" to use them.',
                name=enlistment.participant,
            )
        numbers: tuple[int, ...] = ()
    else:
        numbers = tuple(sorted({*order.check(after, pivot=pivot), *enlistment.sources}))
    if (
        order is not None
        and not enlistment.undoable
        and not (pivot or order.is_after_pivot(numbers))
    ):
        raise InvalidArgument(
            f"participant {enlistment.participant!r} has no compensate method, so it must be the "
            "pivot of the saga (the step whose commit decides it) or come after it.",
            name=enlistment.participant,
        )
    return numbers


def check_last_resource(
    enlistment: Enlistment, others: Sequence[Enlistment], *, protocol: Protocol, register: str
) -> None:
    """Check that a participant that cannot be undone (a last resource) may join the transaction.

    Such a participant runs last and commits first: its commit decides the outcome. Raises
    InvalidArgument unless the protocol is "2pc", the outcome is stored in the coordinator's
    database, and there is no other last resource. Does nothing for a participant that can be
    undone.
    """
    if enlistment.undoable:
        return
    name = enlistment.participant
    what = f"participant {name!r} can be neither prepared nor undone, so its own commit"
    if protocol is not Protocol.TWO_PHASE:
        raise InvalidArgument(
            f"{what} must decide the outcome, which protocol {protocol.value!r} does not allow. "
            'Use protocol="2pc", where this participant runs last, or use protocol="saga" '
            "and enlist it with pivot=True.",
            name=enlistment.participant,
        )
    if register != ROW_REGISTER:
        raise InvalidArgument(
            f"{what} must decide the outcome, so the outcome cannot be stored in the register "
            f"{register!r}. Pass register={ROW_REGISTER!r} to store the outcome in the "
            "coordinator's database.",
            name=enlistment.participant,
        )
    existing = next((other for other in others if not other.undoable), None)
    if existing is not None:
        raise InvalidArgument(
            f"{what} must decide the outcome, but the same is true of {existing.participant!r}. "
            "A transaction can have only one last resource (a participant that runs last). "
            "Rewrite one of the two as a TCC subclass, or as a Saga subclass with compensate().",
            name=enlistment.participant,
        )


def build_branches(
    enlistments: Sequence[Enlistment],
    *,
    coordinator: str,
    ranks: Sequence[Rank] | None = None,
    all_phases: bool = False,
    used_steps: Sequence[tuple[int, ...]] = (),
) -> tuple[NewBranch, ...]:
    """Build a branch for each enlisted participant, numbered from 1.

    Each branch gets a `Form`, which says when the branch runs, and whether its own commit decides
    the transaction's outcome.

    Args:
        coordinator: the alias of the coordinator's database.
        ranks: for a saga, each branch's `Form` and the steps that must run before that branch.
        all_phases: make every branch prepare and then wait for the outcome. Ignored for a saga.
        used_steps: outside a saga, the `sources` of each enlisted step.
    """
    if ranks is None:
        forms = (
            [Form.PREPARE] * len(enlistments) if all_phases else _forms(enlistments, coordinator)
        )
        ranks = [Rank((), form) for form in forms]
    if any(used_steps):
        ranks = reference_ranks([rank.form for rank in ranks], used_steps)
    return tuple(
        NewBranch(
            seq=index + 1,
            participant=enlistment.participant,
            node=enlistment.node,
            using=enlistment.using,
            mode=enlistment.mode,
            form=rank.form,
            inline=enlistment.inline,
            args=json.loads(enlistment.args_json),
            after=rank.after,
        )
        for index, (enlistment, rank) in enumerate(zip(enlistments, ranks, strict=True))
    )


def digest(
    protocol: Protocol,
    enlistments: Sequence[Enlistment],
    ranks: Sequence[Rank] | None,
    *,
    with_arguments: bool = True,
) -> str:
    """Return a hash of a transaction's protocol, participants, arguments and saga order.

    When an idempotency key is reused, the hash shows whether the work is the same as before. Pass
    `with_arguments=False` if the arguments are stored encrypted. Otherwise an attacker who reads
    the hash could find the arguments by hashing guesses.
    """
    fields = [protocol.value]
    for each in enlistments:
        fields += [each.participant, each.args_json if with_arguments else ""]
    fields += map(repr, ranks or ())
    return hashlib.sha256("\0".join(fields).encode()).hexdigest()


def _forms(enlistments: Sequence[Enlistment], coordinator: str) -> list[Form]:
    forms = [Form.PREPARE] * len(enlistments)
    local = [
        index
        for index, enlistment in enumerate(enlistments)
        if _may_be_last(enlistment, coordinator)
    ]
    decides = local and (
        len(enlistments) == 1 or all(enlistment.inline for enlistment in enlistments)
    )
    # A last agent updates the coordinator's rows inside its own transaction. Above READ COMMITTED
    # that would conflict with the sweeper and with unrelated transactions.
    if decides and store().atomic_is_read_committed():
        forms[local[-1]] = Form.LAST
    elif (
        len(enlistments) == 1
        and enlistments[0].mode is Mode.XA
        and _shares_our_tables(enlistments[0])
    ):
        forms[0] = Form.ONE_PHASE
    return forms


def _may_be_last(enlistment: Enlistment, coordinator: str) -> bool:
    return (
        enlistment.mode is Mode.XA
        and enlistment.using == coordinator
        and _shares_our_tables(enlistment)
    )


def _shares_our_tables(enlistment: Enlistment) -> bool:
    # The same alias on another node may refer to a different database.
    return enlistment.node == conf.current().node

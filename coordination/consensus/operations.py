"""Operator actions on the Paxos quorum: bootstrap it, retire an acceptor, and admit one again.

An *incarnation* is the random id that an acceptor gets each time it is initialized. A *view* is one
version of the quorum's membership, and lists the incarnations that can vote.

Bootstrapping first initializes each acceptor, and then installs the first view. An acceptor serves
no request before it has that view, so an interrupted bootstrap can be repeated. An acceptor that
has lost its data never gets its old incarnation back, not even from a concurrent or delayed
bootstrap.

Admitting an acceptor that lost its data has three steps:

1. The quorum uses Paxos to agree on a view without this acceptor, and a majority installs it.
   From then on, no proposer can use what the acceptor once promised or accepted.
2. Every register is read. A Paxos read completes partial writes, so each value that was chosen with
   the acceptor's vote is now on a majority of the others. The number of the oldest retention period
   still kept (the floor) is copied too.
3. A view with a new incarnation is chosen, the acceptor is initialized, and the view is installed.

If the process is killed between these steps, the quorum keeps working without the acceptor, and the
admission can be repeated.
"""

import secrets
from collections.abc import Callable

from coordination.consensus.core.reserved_names import VIEW_PREFIX
from coordination.consensus.core.types import (
    KEEP_FOREVER,
    AcceptorInfo,
    QuorumMember,
    QuorumView,
    Register,
)
from coordination.consensus.stores.paxos import isolated_quorum
from coordination.consensus.stores.paxos.broadcast import Broadcast, format_errors
from coordination.consensus.stores.paxos.store import PaxosRegisters
from coordination.consensus.stores.protocol import Acceptor
from coordination.exceptions import (
    ConflictError,
    CoordinationError,
    InvalidArgument,
    OutcomeUnknown,
    RegisterForgotten,
    StoreUnavailable,
)
from coordination.runtime import clock
from coordination.security.audit.actions import Action
from coordination.security.audit.api import intervention, system_user
from coordination.security.audit.results import ONE_CHANGE, ActionCounts


def retire(
    registers: PaxosRegisters, alias: str, *, deadline_ms: int, reason: str = ""
) -> QuorumView:
    """Stop a Paxos acceptor from voting, for example before it is restored from a backup.

    Raises:
        InvalidArgument: `alias` is not an acceptor.
        ConflictError: Too few acceptors would remain, or another change came first.
        StoreUnavailable, OutcomeUnknown: The call is safe to retry.
    """
    with intervention(
        Action.RETIRE_ACCEPTOR, object="acceptor", name=alias, actor=system_user(), reason=reason
    ) as record:
        _find_acceptor(registers, alias)
        view = _latest_view(registers, deadline_ms)
        record.before = _audited_state(view)
        if not view.incarnation(alias):
            record.after = record.before
            record.counts = ActionCounts()
            return view
        if sum(bool(each.incarnation) for each in view.members) - 1 < view.majority:
            raise ConflictError(
                f"Retiring the Paxos acceptor {alias!r} would leave too few acceptors for a "
                "majority. First restore the acceptors that cannot vote, with `manage.py concord "
                "acceptors --admit STORE`.",
                store=alias,
            )
        view = _change_view(registers, view.with_member(alias, ""), deadline_ms)
        record.after = _audited_state(view)
        record.counts = ONE_CHANGE
        return view


def _audited_state(view: QuorumView) -> dict[str, object]:
    voters = [each.alias for each in view.members if each.incarnation]
    return {"view": view.version, "voters": voters}


def new_incarnation() -> str:
    """Return a unique id for a newly initialized acceptor."""
    return secrets.token_hex(8)


def bootstrap(registers: PaxosRegisters, *, deadline_ms: int, reason: str = "") -> QuorumView:
    """Initialize the quorum. Every acceptor must respond. An existing quorum is left unchanged.

    Raises:
        ConflictError: The quorum already exists, and one of its acceptors has lost its data.
        StoreUnavailable, OutcomeUnknown: The call is safe to retry.
    """
    with intervention(
        Action.BOOTSTRAP_ACCEPTORS, object="acceptor", name="", actor=system_user(), reason=reason
    ) as record:
        acceptors = sorted(registers.acceptors, key=lambda each: each.alias)
        until = clock.monotonic() + deadline_ms / 1000

        def left_ms() -> int:
            return max(1, int((until - clock.monotonic()) * 1000))

        infos = _read_infos(acceptors, left_ms())
        if any(info.view is not None and info.view.version for info in infos.values()):
            # A concurrent bootstrap may have initialized an acceptor just after it was read, which
            # would look like lost data. Every acceptor is initialized before a view is installed.
            infos = _read_infos(acceptors, left_ms())
        view = _installed_view(infos)
        was_complete = view is not None and all(info.view == view for info in infos.values())
        if view is None:
            placeholder = QuorumView(0, tuple(QuorumMember(each.alias, "") for each in acceptors))
            for each in acceptors:
                # Returns False if an earlier attempt already initialized the acceptor.
                each.initialize(new_incarnation(), placeholder, deadline_ms=left_ms())
            infos = _read_infos(acceptors, left_ms())
            members = tuple(QuorumMember(alias, info.incarnation) for alias, info in infos.items())
            view = _installed_view(infos) or QuorumView(1, members)
        for each in acceptors:
            each.install_view(view.incarnation(each.alias), view, deadline_ms=left_ms())
        _check_members(view, _read_infos(acceptors, left_ms()))
        registers.views.remember(view)
        record.after = _audited_state(view)
        record.counts = ActionCounts() if was_complete else ONE_CHANGE
        return view


def _installed_view(infos: dict[str, AcceptorInfo]) -> QuorumView | None:
    """Return the newest quorum membership that any acceptor has, or None before the bootstrap.

    Raises ConflictError if the acceptors in `infos` are not the ones that the membership lists, for
    example because one has lost its data.
    """
    views = [info.view for info in infos.values() if info.view is not None and info.view.version]
    if not views:
        return None
    latest = max(views, key=lambda view: view.version)
    _check_members(latest, infos)
    return latest


def _check_members(view: QuorumView, infos: dict[str, AcceptorInfo]) -> None:
    recorded = sorted(member.alias for member in view.members)
    if sorted(infos) != recorded:
        raise ConflictError(
            f"The Paxos quorum is already bootstrapped with the acceptors {', '.join(recorded)}, "
            f"but the settings list {', '.join(sorted(infos))}. Restore the original list of "
            "stores in COORDINATION['CONSENSUS']['ACCEPTORS']."
        )
    lost = [alias for alias, info in infos.items() if info.incarnation != view.incarnation(alias)]
    if lost:
        raise ConflictError(
            "The Paxos quorum is already bootstrapped, but these acceptors have lost their data "
            f"or were retired: {', '.join(lost)}. Run `manage.py concord acceptors --admit STORE` "
            "for each, which reinitializes it safely."
        )


def _read_infos(acceptors: list[Acceptor], deadline_ms: int) -> dict[str, AcceptorInfo]:
    return {each.alias: each.read_info(deadline_ms=deadline_ms) for each in acceptors}


def admit(
    registers: PaxosRegisters,
    alias: str,
    *,
    deadline_ms: int,
    on_progress: Callable[[int], object] = lambda _: None,
    reason: str = "",
) -> QuorumView:
    """Wipe an acceptor that cannot vote, add it back to the quorum, and return the new membership.

    Before the wipe, every register's value is copied to enough other acceptors to form a majority.
    `on_progress` is called with the number of registers processed so far. Raises the same errors as
    `retire`, and InvalidArgument if the acceptor can already vote.
    """
    with intervention(
        Action.ADMIT_ACCEPTOR, object="acceptor", name=alias, actor=system_user(), reason=reason
    ) as record:
        acceptor = _find_acceptor(registers, alias)
        view = _latest_view(registers, deadline_ms)
        record.before = _audited_state(view)
        info = acceptor.read_info(deadline_ms=deadline_ms)
        if info.incarnation and info.incarnation == view.incarnation(alias) and not info.error:
            raise InvalidArgument(
                f"The Paxos acceptor {alias!r} need not be admitted: it has its data and can "
                "already vote. If it was restored from a backup, retire it first with "
                "`manage.py concord acceptors --retire STORE`.",
                store=alias,
            )
        view = retire(registers, alias, deadline_ms=deadline_ms)
        # An earlier run may have chosen this membership without installing it on every acceptor.
        _install_view(registers, view, deadline_ms)
        _copy_registers(registers, view, deadline_ms, on_progress)
        admitted = view.with_member(alias, new_incarnation())
        _choose_view(registers, admitted, deadline_ms)
        acceptor.wipe(deadline_ms=deadline_ms)
        if not acceptor.initialize(admitted.incarnation(alias), admitted, deadline_ms=deadline_ms):
            raise ConflictError(
                f"Another process initialized acceptor {alias!r} concurrently. Check its status "
                "with `manage.py concord acceptors`.",
                store=alias,
            )
        _install_view(registers, admitted, deadline_ms)
        record.after = _audited_state(admitted)
        record.counts = ONE_CHANGE
        return admitted


def acceptor_statuses(
    registers: PaxosRegisters, *, deadline_ms: int
) -> list[tuple[str, bool, str]]:
    """Return each acceptor's alias, whether it can vote, and a description of its status."""
    until = clock.monotonic() + deadline_ms / 1000
    isolated_quorum.bootstrap_if_needed(registers.acceptors, until=until)
    infos: dict[str, AcceptorInfo | CoordinationError] = {
        response.alias: response.result
        for response in Broadcast(registers.acceptors, _read_info, until=until)
    }
    views = [info.view for info in infos.values() if isinstance(info, AcceptorInfo) and info.view]
    view = max(views, key=lambda each: each.version, default=None)
    return [
        (each.alias, *_status(each.alias, infos.get(each.alias), view))
        for each in registers.acceptors
    ]


def _status(
    alias: str, info: AcceptorInfo | CoordinationError | None, view: QuorumView | None
) -> tuple[bool, str]:
    if not isinstance(info, AcceptorInfo):
        return False, str(info or "no response before the deadline")
    if info.error:
        return False, info.error
    if view is None or not info.incarnation:
        return False, "it is not initialized"
    if view.version == 0:
        return False, "its bootstrap did not finish"
    if info.incarnation != view.incarnation(alias):
        return False, "it lost its data or was retired, and must be admitted again"
    return True, f"incarnation {info.incarnation}, view {view.version}, floor {info.floor}"


def _find_acceptor(registers: PaxosRegisters, alias: str) -> Acceptor:
    for each in registers.acceptors:
        if each.alias == alias:
            return each
    known = ", ".join(each.alias for each in registers.acceptors)
    raise InvalidArgument(
        f"Store {alias!r} is not an acceptor of the Paxos quorum. The acceptors are {known}.",
        store=alias,
    )


def _latest_view(registers: PaxosRegisters, deadline_ms: int) -> QuorumView:
    """Return the newest quorum membership, and complete any interrupted membership change."""
    until = clock.monotonic() + deadline_ms / 1000
    view = registers.views.reload(until=until)
    while True:
        # The next membership may have been chosen but not yet installed on any acceptor.
        next_view = registers.read(_view_register(view.version + 1), deadline_ms=deadline_ms)
        if next_view is None:
            return view
        view = QuorumView.parse(next_view)
        _install_view(registers, view, deadline_ms)


def _change_view(registers: PaxosRegisters, new_view: QuorumView, deadline_ms: int) -> QuorumView:
    _choose_view(registers, new_view, deadline_ms)
    _install_view(registers, new_view, deadline_ms)
    return new_view


def _choose_view(registers: PaxosRegisters, new_view: QuorumView, deadline_ms: int) -> None:
    """Propose `new_view` as the quorum's next membership.

    Raises ConflictError if a different membership was chosen.
    """
    chosen = registers.decide(
        _view_register(new_view.version), new_view.to_json(), deadline_ms=deadline_ms
    )
    if chosen != new_view.to_json():
        raise ConflictError(
            "Another process changed the Paxos quorum's membership concurrently. Check the "
            "acceptors with `manage.py concord acceptors`, then try again."
        )


def _install_view(registers: PaxosRegisters, view: QuorumView, deadline_ms: int) -> None:
    """Install a new quorum membership on a majority of the acceptors.

    After that, no value can be written by a client that still uses an earlier membership.
    """

    def install(acceptor: Acceptor, left_ms: int) -> bool:
        incarnation = view.incarnation(acceptor.alias)
        if not incarnation:
            return False
        acceptor.install_view(incarnation, view, deadline_ms=left_ms)
        info = acceptor.read_info(deadline_ms=left_ms)
        has_view = info.view is not None and info.view.version >= view.version
        return has_view and info.incarnation == incarnation and not info.error

    until = clock.monotonic() + deadline_ms / 1000
    done, errors = 0, dict[str, str]()
    for response in Broadcast(registers.acceptors, install, until=until):
        if response.result is True:
            done += 1
        else:
            errors[response.alias] = str(response.result or "it cannot vote")
    if done < view.majority:
        raise OutcomeUnknown(
            f"Only {done} Paxos acceptors saved version {view.version} of the quorum's "
            f"membership, which is not a majority: {format_errors(errors)}. Run the command "
            "again.",
            reason=format_errors(errors),
        )
    registers.views.remember(view)


def _copy_registers(
    registers: PaxosRegisters,
    view: QuorumView,
    deadline_ms: int,
    on_progress: Callable[[int], object],
) -> None:
    """Copy all registers to a majority of the remaining acceptors, before one acceptor is wiped.

    A register's value is safe only while a majority has it, and the wiped acceptor may be part of
    that majority. Every register for which a remaining acceptor has accepted a value is copied. The
    cutoff before which old registers were deleted is copied too, so that they stay deleted.
    """
    listed, floor, errors, copied = 0, 0, dict[str, str](), set[tuple[int, str]]()
    for acceptor in registers.acceptors:
        if not view.incarnation(acceptor.alias):
            continue
        try:
            for each in acceptor.keys(deadline_ms=deadline_ms):
                if each not in copied:
                    _settle_register(registers, Register.of_key(*each), deadline_ms)
                    copied.add(each)
                    on_progress(len(copied))
            # The listed keys are incomplete if the acceptor lost its data in the meantime.
            info = acceptor.read_info(deadline_ms=deadline_ms)
        except CoordinationError as error:
            errors[acceptor.alias] = str(error)
            continue
        if info.incarnation == view.incarnation(acceptor.alias) and not info.error:
            listed, floor = listed + 1, max(floor, info.floor)
    if listed < view.majority:
        raise StoreUnavailable(
            f"Only {listed} Paxos acceptors returned their stored values (registers), which is "
            f"not a majority: {format_errors(errors)}. Run the command again.",
            reason=format_errors(errors),
        )
    if floor:
        # The wiped acceptor may have been part of the majority that recorded this deletion.
        registers.forget_before(floor, deadline_ms=deadline_ms)


def _settle_register(registers: PaxosRegisters, register: Register, deadline_ms: int) -> None:
    try:
        registers.read(register, deadline_ms=deadline_ms)
    except RegisterForgotten:
        return


def _view_register(version: int) -> Register:
    return Register(name=f"{VIEW_PREFIX}{version}", period=KEEP_FOREVER)


def _read_info(acceptor: Acceptor, deadline_ms: int) -> AcceptorInfo:
    return acceptor.read_info(deadline_ms=deadline_ms)

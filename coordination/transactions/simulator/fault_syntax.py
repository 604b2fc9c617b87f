"""Parse, format and validate the text form of a fault, as used in the dashboard's URLs.

crash,3,caller,60000,after    the caller crashes after its third step, for 60 ms
message-lost,5                the fifth message is lost
partition,30000,c+p1,300000   at 30 ms, c and p1 are cut off from the rest for 300 ms
"""

from enum import StrEnum

from coordination.transactions.simulator.faults import (
    BY_MESSAGE,
    BY_STEP,
    FAULTS_END_US,
    KINDS,
    Fault,
    FaultKind,
    FaultSpace,
)
from coordination.transactions.simulator.rng import SeededRandom
from coordination.transactions.simulator.run import WORLD, ProtocolAdapter
from coordination.transactions.simulator.scheduler import Simulation

_AFTER = "after"
FIELDS = 5
JUMP_MAX_US = 600_000_000


class FaultRule(StrEnum):
    """A validation rule for a fault, such as a crash, that a user wants to simulate.

    The dashboard has an error message for each rule.
    """

    SYNTAX = "syntax"
    KNOWN_KIND = "known kind"
    INTEGER = "integer"
    SUPPORTED_KIND = "supported kind"
    POSITION = "position"
    TIME = "time"
    DURATION = "duration"
    NO_TARGET = "no target"
    KNOWN_TARGET = "known target"
    ONE_TARGET = "one target"


class InvalidFault(ValueError):
    """A fault that a user wants to simulate, such as a crash, is malformed or not possible.

    `rule` is the validation rule that it breaks. `params` holds the invalid value and the valid
    ones.
    """

    def __init__(self, rule: FaultRule, **params: str | int) -> None:
        super().__init__(f"The fault breaks the rule {rule.value!r}: {params}")
        self.rule, self.params = rule, params


def format_fault(fault: Fault) -> str:
    """Return the text form of a fault, which `parse_fault` reads."""
    parts = [
        fault.kind.word,
        str(fault.at),
        "+".join(fault.target),
        str(fault.span_us or ""),
        _AFTER if fault.after else "",
    ]
    return ",".join(parts).rstrip(",")


def parse_fault(text: str) -> Fault:
    """Parse the text form of a fault. Raises InvalidFault."""
    fields = text.split(",")
    if not 2 <= len(fields) <= FIELDS or fields[FIELDS - 1 :] not in ([], [_AFTER]):
        raise InvalidFault(FaultRule.SYNTAX)
    kind, at, target, span_us, after = fields + [""] * (FIELDS - len(fields))
    if kind not in KINDS:
        raise InvalidFault(FaultRule.KNOWN_KIND, value=kind, valid=", ".join(KINDS))
    names = tuple(target.split("+")) if target else ()
    return Fault(KINDS[kind], _parse_int(at), names, _parse_int(span_us or "0"), bool(after))


def _parse_int(digits: str) -> int:
    try:
        return int(digits)
    except ValueError:
        raise InvalidFault(FaultRule.INTEGER, value=digits) from None


def fault_space_for(adapter: ProtocolAdapter, seed: int) -> FaultSpace:
    """Return the faults that are possible in the scenario that a seed generates."""
    sim = Simulation(SeededRandom(seed), hops_us=adapter.hops_us)
    adapter.build(sim, SeededRandom(seed, stream=WORLD))
    return adapter.fault_space(sim)


def check_fault(fault: Fault, space: FaultSpace) -> None:
    """Raise InvalidFault if a fault cannot be injected in a scenario."""
    if fault.kind not in space.kinds:
        valid = ", ".join(kind.word for kind in space.kinds)
        raise InvalidFault(FaultRule.SUPPORTED_KIND, value=fault.kind.word, valid=valid)
    numbered = fault.kind in BY_MESSAGE or fault.kind in BY_STEP
    if not (1 if numbered else 0) <= fault.at <= FAULTS_END_US:
        rule = FaultRule.POSITION if numbered else FaultRule.TIME
        raise InvalidFault(rule, value=fault.at, most=FAULTS_END_US)
    jumps = fault.kind is FaultKind.CLOCK_JUMP
    min_us, max_us = (-JUMP_MAX_US, JUMP_MAX_US) if jumps else (0, FAULTS_END_US)
    if not min_us <= fault.span_us <= max_us:
        raise InvalidFault(FaultRule.DURATION, least=min_us // 1_000_000, most=max_us // 1_000_000)
    _check_target(fault, space)


def _check_target(fault: Fault, space: FaultSpace) -> None:
    if fault.kind in BY_MESSAGE:
        if fault.target:
            raise InvalidFault(FaultRule.NO_TARGET)
        return
    is_partition = fault.kind is FaultKind.PARTITION
    known = (
        space.processes + space.databases
        if is_partition
        else tuple(dict.fromkeys(space.targets(fault.kind)))
    )
    for name in fault.target or ("",):
        if name not in known:
            raise InvalidFault(FaultRule.KNOWN_TARGET, value=name, valid=", ".join(known))
    if len(fault.target) > 1 and not is_partition:
        raise InvalidFault(FaultRule.ONE_TARGET)

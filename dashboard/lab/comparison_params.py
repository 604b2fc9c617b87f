"""Defines the parameters of the lab page, which simulates two commit protocols side by side.

Also encodes those parameters in the page's query string.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from django.utils.translation import gettext as _

from coordination.transactions.simulator import fault_syntax
from coordination.transactions.simulator.default_scenario import DefaultScenario
from coordination.transactions.simulator.faults import Fault, FaultSpace
from coordination.transactions.simulator.protocols import ADAPTERS, adapter
from coordination.transactions.simulator.run import ProtocolAdapter, SimulationRun, run

from .fault_texts import invalid_fault_text
from .shared_faults import CLASSIC, CLASSIC_HOPS_US, SharedFault, aim_shared_fault

SIDES: Final = ("left", "right")
FAULTS_MAX: Final = 20
SEED_MAX: Final = 2**63 - 1


@dataclass(frozen=True, slots=True, kw_only=True)
class ComparisonSide:
    """One of the two compared protocols, with the faults that are injected only into its run.

    With `faults=None`, the faults are generated from the random seed.
    """

    protocol: str
    faults: tuple[Fault, ...] | None = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SimulatedSide:
    """The simulation results for one of the two compared protocols.

    `run` has the injected faults, `baseline` is the same run without faults, and `fault_space`
    describes the faults that could be injected.
    """

    run: SimulationRun
    baseline: SimulationRun
    fault_space: FaultSpace


@dataclass(frozen=True, slots=True, kw_only=True)
class ProtocolComparison:
    """The parameters for simulating two commit protocols side by side with the same seed.

    `drawn` replaces the default scenario with a random one, generated from the seed as in
    `manage.py concord simulate --seed`. In a URL, `world=drawn` sets `drawn` and keeps manually
    chosen faults. `world=seed` or `fault=seed` sets `drawn` and discards those faults. The page's
    form also sends each side's `setup_key`. That side then keeps its faults exactly if its setup is
    unchanged.

    `shared_fault` is injected into both protocols, and works only with the default scenario.
    `internals` gives each process its own row in the timeline.
    """

    sides: tuple[ComparisonSide, ComparisonSide]
    seed: int = 1
    drawn: bool = False
    shared_fault: SharedFault | None = None
    internals: bool = False

    @property
    def query(self) -> str:
        """The query string that reproduces this comparison."""
        params: list[tuple[str, str]] = []
        for name, side in zip(SIDES, self.sides, strict=True):
            params.append((name, side.protocol))
            if side.faults is not None:
                faults = [fault_syntax.format_fault(fault) for fault in side.faults]
                params += [(f"{name}-fault", text) for text in faults or [""][: self.drawn]]
        if self.shared_fault is not None:
            params.append(("fault", self.shared_fault))
        params.append(("seed", str(self.seed)))
        params += [("world", "drawn")] * self.drawn + [("view", "internals")] * self.internals
        return urlencode(params)

    def setup_key(self, protocol: str) -> str:
        """Identify the processes and steps of one side, to which that side's own faults refer."""
        return f"{protocol}:{self.seed}" if self.drawn else protocol

    def world(self, side: ComparisonSide) -> ProtocolAdapter:
        """Return the simulation setup for one of the two compared protocols.

        The setup is generated from the seed if `drawn` is set, and is the default scenario
        otherwise.
        """
        protocol = adapter(side.protocol)
        if self.drawn:
            return protocol
        is_paced = self.shared_fault is not None and side.protocol == CLASSIC
        return DefaultScenario(protocol, hops_us=CLASSIC_HOPS_US if is_paced else None)

    def simulate(self) -> list[SimulatedSide]:
        """Simulate both protocols, each with and without its faults, and record the traces."""
        worlds = [self.world(side) for side in self.sides]
        baselines = [run(world, self.seed, faults=(), tracing=True) for world in worlds]
        faults = [side.faults for side in self.sides]
        if self.shared_fault is not None:
            aimed = aim_shared_fault(self.shared_fault, baselines)
            faults = [(shared, *(own or ())) for shared, own in zip(aimed, faults, strict=True)]
        return [
            SimulatedSide(
                run=run(world, self.seed, faults=planned, tracing=True),
                baseline=baseline,
                fault_space=fault_syntax.fault_space_for(world, self.seed),
            )
            for world, planned, baseline in zip(worlds, faults, baselines, strict=True)
        ]

    def without(self, index: int, fault: Fault) -> ProtocolComparison:
        """Return a copy without `fault` in the left (`index` 0) or right (1) simulation."""
        side = self.sides[index]
        remaining = tuple([each for each in side.faults or () if each != fault])
        return self.with_side(index, replace(side, faults=remaining))

    def with_side(self, index: int, side: ComparisonSide) -> ProtocolComparison:
        """Return a copy with the left (`index` 0) or right (1) protocol and its faults replaced."""
        left, right = self.sides
        return replace(self, sides=(side, right) if index == 0 else (left, side))


def parse_comparison(
    params: Mapping[str, str], getlist: Callable[[str], Sequence[str]]
) -> tuple[ProtocolComparison, list[str]]:
    """Parse a query string. Return the comparison, and a message for each ignored parameter.

    Args:
        params: The query parameters by name.
        getlist: Returns all values of one parameter.
    """
    errors: list[str] = []
    draws_faults = "seed" in (params.get("world"), params.get("fault"))
    drawn = draws_faults or params.get("world") == "drawn"
    comparison = ProtocolComparison(
        sides=(ComparisonSide(protocol="3pc-classic"), ComparisonSide(protocol="3pc")),
        seed=_parse_seed(params.get("seed", ""), errors),
        drawn=drawn,
        shared_fault=None if drawn else _parse_shared_fault(params.get("fault", ""), errors),
        internals=params.get("view") == "internals",
    )
    for index, name in enumerate(SIDES):
        protocol = params.get(name, comparison.sides[index].protocol)
        if protocol not in ADAPTERS:
            message = _("Unknown protocol “{value}”. Choose from {valid}.")
            errors.append(message.format(value=protocol[:40], valid=", ".join(ADAPTERS)))
            protocol = comparison.sides[index].protocol
        side = ComparisonSide(protocol=protocol)
        texts = getlist(f"{name}-fault")
        if (chosen_for := params.get(f"{name}-setup")) is not None:
            has_own_faults = chosen_for == comparison.setup_key(protocol)
        else:
            has_own_faults = bool(texts) and not draws_faults
        if not has_own_faults:
            side = ComparisonSide(protocol=protocol, faults=None if drawn else ())
        else:
            fault_space = fault_syntax.fault_space_for(comparison.world(side), comparison.seed)
            faults = _parse_faults([text for text in texts if text], fault_space, errors)
            side = ComparisonSide(protocol=protocol, faults=faults)
        comparison = comparison.with_side(index, side)
    return comparison, errors


def _parse_shared_fault(text: str, errors: list[str]) -> SharedFault | None:
    try:
        return SharedFault(text) if text else None
    except ValueError:
        message = _("Unknown fault “{value}”. Choose from {valid}.")
        errors.append(message.format(value=text[:40], valid=", ".join(SharedFault)))
        return None


def _parse_seed(text: str, errors: list[str]) -> int:
    if not text:
        return 1
    if not (text.isascii() and text.isdigit()) or not 0 < int(text[:20]) <= SEED_MAX:
        message = _("“{value}” is not a valid seed. Use a positive integer.")
        errors.append(message.format(value=text[:40]))
        return 1
    return int(text)


def _parse_faults(
    texts: Sequence[str], fault_space: FaultSpace, errors: list[str]
) -> tuple[Fault, ...]:
    faults: list[Fault] = []
    for text in texts[:FAULTS_MAX]:
        try:
            fault = fault_syntax.parse_fault(text)
            fault_syntax.check_fault(fault, fault_space)
        except fault_syntax.InvalidFault as error:
            errors.append(invalid_fault_text(text, error))
            continue
        if fault not in faults:
            faults.append(fault)
    if len(texts) > FAULTS_MAX:
        message = _("Only the first {most} of {count} faults are used.")
        errors.append(message.format(most=FAULTS_MAX, count=len(texts)))
    return tuple(faults)

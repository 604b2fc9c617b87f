"""The view of the lab page, which simulates two commit protocols and shows them side by side."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from django.http import HttpRequest, HttpResponse
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy
from django.views.decorators.http import require_safe

from coordination.transactions.simulator import fault_syntax
from coordination.transactions.simulator.events import EventKind
from coordination.transactions.simulator.run import SimulationRun
from coordination.translatable import Text

from ..web.page import render_page
from ..web.permissions import viewer_required
from .comparison_params import (
    SIDES,
    ComparisonSide,
    ProtocolComparison,
    SimulatedSide,
    parse_comparison,
)
from .fault_texts import planned_fault_text, shared_fault_text, shared_fault_titles
from .lanes import title_of
from .random_fault_runs import SCHEDULES, LabCampaign, run_campaigns
from .scenarios import SCENARIOS
from .shared_faults import CLASSIC
from .timeline import timeline_json
from .trace_summary import RunSummary, fault_occurred, summarize_run

PROTOCOLS: Final[dict[str, Text]] = {
    "2pc": gettext_lazy("Two-phase commit"),
    "3pc": gettext_lazy("Three-phase commit with a register"),
    "3pc-classic": gettext_lazy("Three-phase commit with timeouts"),
    "paxos": gettext_lazy("Paxos commit"),
    "tcc": gettext_lazy("Try, confirm, cancel"),
    "saga": gettext_lazy("Saga"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SideSummary:
    """The template data of one simulated protocol.

    Attributes:
        faults: For each fault that only this protocol faces, its description, the query string
            without it, and whether it occurred.
        fault_params: Each fault as the value of a URL parameter.
    """

    name: str
    protocol: str
    setup_key: str
    title: Text
    findings: RunSummary
    violation: str
    faults: tuple[tuple[str, str, bool], ...]
    fault_params: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class CampaignRow:
    """The template data that summarizes one protocol's simulations with random faults.

    `smallest` is the query string that replays a minimal failing run, or empty if none failed.
    """

    title: Text
    tried: LabCampaign
    smallest: str


@require_safe
@viewer_required
def lab(request: HttpRequest) -> HttpResponse:
    """Simulate two commit protocols and render them side by side.

    With the `many` parameter, also test each protocol with many random fault schedules.
    """
    comparison, errors = parse_comparison(request.GET.dict(), request.GET.getlist)
    if not request.GET:
        comparison = SCENARIOS[0].comparison
    simulated = comparison.simulate()
    comparison = _with_explicit_faults(comparison, simulated)
    sides = [_side_summary(comparison, index, side) for index, side in enumerate(simulated)]
    many = _campaign_rows(comparison) if "many" in request.GET else []
    internals = comparison.internals
    scenarios = [(each, replace(each.comparison, internals=internals)) for each in SCENARIOS]
    return render_page(
        request,
        "lab.html",
        title=_("Lab"),
        current="lab",
        simulated=True,
        data={
            "query": comparison.query,
            "sides": [
                {"name": side.name, "title": side.title}
                | timeline_json(run, side.findings, internals=internals)
                for side, run in zip(sides, simulated, strict=True)
            ],
        },
        comparison=comparison,
        errors=errors,
        sides=sides,
        protocols=PROTOCOLS,
        shared_faults=shared_fault_titles(),
        shared_fault=comparison.shared_fault and shared_fault_text(comparison.shared_fault),
        textbook_query=replace(comparison, internals=False).query,
        internals_query=replace(comparison, internals=True).query,
        scenarios=scenarios,
        scenario=next((each for each, preset in scenarios if preset == comparison), None),
        schedules=SCHEDULES,
        many=many,
        busy=many is None,
    )


def _with_explicit_faults(
    comparison: ProtocolComparison, simulated: list[SimulatedSide]
) -> ProtocolComparison:
    """Return a copy of the comparison that lists the faults that were generated from the seed.

    The user can then remove them one by one.
    """
    for index, (side, each) in enumerate(zip(comparison.sides, simulated, strict=True)):
        if side.faults is None:
            comparison = comparison.with_side(index, replace(side, faults=each.run.faults))
    return comparison


def _side_summary(comparison: ProtocolComparison, index: int, side: SimulatedSide) -> SideSummary:
    run, faults = side.run, comparison.sides[index].faults or ()
    return SideSummary(
        name=SIDES[index],
        protocol=run.protocol,
        setup_key=comparison.setup_key(run.protocol),
        title=PROTOCOLS[run.protocol],
        findings=summarize_run(run, side.baseline),
        violation=_violation_text(run),
        faults=tuple(
            [
                (
                    planned_fault_text(fault),
                    comparison.without(index, fault).query,
                    fault_occurred(fault, run.trace),
                )
                for fault in faults
            ]
        ),
        fault_params=tuple([fault_syntax.format_fault(fault) for fault in faults]),
    )


def _violation_text(run: SimulationRun) -> str:
    """Describe the violated guarantee, or return an empty string if there is none.

    Only textbook three-phase commit is expected to violate one. Any other violation is a bug in
    Concord, and is quoted as the simulator reports it.
    """
    if run.broken is None:
        return ""
    sites = {
        outcome: " + ".join(
            title_of(event.who)
            for event in run.trace
            if event.kind is EventKind.STATE and event.what == outcome
        )
        for outcome in ("committed", "aborted")
    }
    if run.protocol == CLASSIC and all(sites.values()):
        return _("Atomicity violated: {committed} committed, but {aborted} aborted").format(**sites)
    return _("Guarantee violated: {report}").format(report=run.broken)


def _campaign_rows(comparison: ProtocolComparison) -> list[CampaignRow] | None:
    protocols = tuple(dict.fromkeys(side.protocol for side in comparison.sides))
    results = run_campaigns(protocols, comparison.seed)
    if results is None:
        return None
    return [
        CampaignRow(
            title=PROTOCOLS[protocol],
            tried=result,
            smallest=_counterexample_query(comparison, result),
        )
        for protocol, result in zip(protocols, results, strict=True)
    ]


def _counterexample_query(comparison: ProtocolComparison, result: LabCampaign) -> str:
    """Return the lab page's query string that replays a protocol's smallest failing run.

    The replay shows the comparison's other protocol next to the failing one. Return an empty string
    if no run failed.
    """
    run = result.smallest
    if run is None:
        return ""
    broken = ComparisonSide(protocol=run.protocol, faults=run.faults)
    others = [side.protocol for side in comparison.sides if side.protocol != run.protocol]
    other = ComparisonSide(protocol=[*others, run.protocol][0], faults=None)
    return ProtocolComparison(
        sides=(broken, other), seed=run.seed, drawn=True, internals=comparison.internals
    ).query

"""Simulate a commit protocol under injected faults. Exit with 1 if an invariant is violated."""

from __future__ import annotations

import argparse
import dataclasses
import time
from collections.abc import Mapping
from typing import Any

from coordination.management.output import add_json_argument, write_report
from coordination.transactions.simulator.faults import KINDS
from coordination.transactions.simulator.many_seeds import Campaign, run_campaign
from coordination.transactions.simulator.protocols import ADAPTERS, adapter
from coordination.transactions.simulator.run import SimulationRun, run
from coordination.transactions.simulator.shrinker import shrink

EXIT_VIOLATION, EXIT_INCONCLUSIVE = 1, 2


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class _CampaignReport:
    campaign: Campaign
    rate: float
    """Schedules per second."""
    smallest: SimulationRun | None
    """With `--shrink`, the first violation with the fewest faults that reproduce it."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the command's options."""
    parser.add_argument(
        "--protocol",
        choices=sorted(ADAPTERS),
        default="2pc",
        help="Protocol to simulate (default: 2pc).",
    )
    parser.add_argument(
        "--schedules",
        type=_parse_schedules,
        default=10_000,
        help="Number of schedules to run (default: 10000).",
    )
    parser.add_argument(
        "--seed", type=int, default=1, help="Seed of the first schedule (default: 1)."
    )
    parser.add_argument(
        "--only",
        action="append",
        choices=sorted(KINDS),
        help="Inject only this kind of fault. Can be repeated.",
    )
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument(
        "--trace", action="store_true", help="Run only the schedule of --seed and print its events."
    )
    modes.add_argument(
        "--shrink",
        action="store_true",
        help="Stop at the first violation and print it with the fewest faults that reproduce it.",
    )
    add_json_argument(parser)


def handle(options: Mapping[str, Any]) -> int:
    """Run the simulation and print the results.

    Return 0 on success, 1 if an invariant was violated, and 2 if the run is inconclusive because
    one kind of fault never occurred.
    """
    kinds = tuple([KINDS[name] for name in options["only"]]) if options["only"] else None
    protocol = adapter(options["protocol"], kinds=kinds)
    if options["trace"]:
        result = run(protocol, options["seed"], tracing=True)
        write_report(options, result, _run_lines, _run_json)
        return EXIT_VIOLATION if result.broken else 0
    started = time.perf_counter()
    campaign = run_campaign(
        protocol,
        schedules=options["schedules"],
        seed=options["seed"],
        until_broken=options["shrink"],
    )
    rate = campaign.schedules / (time.perf_counter() - started)
    smallest = None
    if options["shrink"] and campaign.violations:
        smallest = shrink(protocol, campaign.violations[0])
    report = _CampaignReport(campaign=campaign, rate=rate, smallest=smallest)
    write_report(options, report, _campaign_lines, _campaign_json)
    if campaign.broken:
        return EXIT_VIOLATION
    return 0 if campaign.is_conclusive else EXIT_INCONCLUSIVE


def _parse_schedules(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(
            f"The number of schedules must be at least 1, not {number}."
        )
    return number


def _campaign_lines(report: _CampaignReport) -> list[str]:
    lines = [*str(report.campaign).split("\n"), f"  {report.rate:,.0f} schedules/s"]
    return lines if report.smallest is None else lines + _run_lines(report.smallest)


def _campaign_json(report: _CampaignReport) -> dict[str, Any]:
    campaign, smallest = report.campaign, report.smallest
    return {
        "protocol": campaign.protocol,
        "seed": campaign.seed,
        "schedules": campaign.schedules,
        "schedules_per_s": round(report.rate),
        "events": campaign.events,
        "violations": campaign.broken,
        "faults": {kind.value: count for kind, count in sorted(campaign.fault_counts.items())},
        "never_occurred": [kind.value for kind in campaign.missing],
        "broken": [{"seed": each.seed, "promise": each.broken} for each in campaign.violations],
        "counterexample": None if smallest is None else _run_json(smallest),
    }


def _run_lines(result: SimulationRun) -> list[str]:
    return str(result).split("\n")


def _run_json(result: SimulationRun) -> dict[str, Any]:
    return {
        "protocol": result.protocol,
        "seed": result.seed,
        "broken": result.broken,
        "ended_us": result.ended_us,
        "digest": result.digest,
        "faults": [dataclasses.asdict(fault) for fault in result.faults],
        "trace": [dataclasses.asdict(event) for event in result.trace],
    }

"""Simulate a commit protocol under injected faults. Exit with 1 if an invariant is violated."""

from __future__ import annotations

import argparse
import dataclasses
import json
import sys
import time
from collections.abc import Mapping
from typing import Any

from coordination.simulator.faults import KINDS
from coordination.simulator.many_seeds import Campaign, run_campaign
from coordination.simulator.protocols import ADAPTERS, adapter
from coordination.simulator.run import ProtocolAdapter, SimulationRun, run
from coordination.simulator.shrinker import shrink

EXIT_VIOLATION, EXIT_INCONCLUSIVE = 1, 2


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
    parser.add_argument("--json", action="store_true", help="Print one JSON document.")


def handle(options: Mapping[str, Any]) -> int:
    """Run the simulation and print the results.

    Return 0 on success, 1 if an invariant was violated, and 2 if the run is inconclusive because
    one kind of fault never occurred.
    """
    kinds = tuple([KINDS[name] for name in options["only"]]) if options["only"] else None
    protocol = adapter(options["protocol"], kinds=kinds)
    if options["trace"]:
        return _print_run(run(protocol, options["seed"], tracing=True), as_json=options["json"])
    started = time.perf_counter()
    campaign = run_campaign(
        protocol,
        schedules=options["schedules"],
        seed=options["seed"],
        until_broken=options["shrink"],
    )
    rate = campaign.schedules / (time.perf_counter() - started)
    _print_campaign(protocol, campaign, rate=rate, options=options)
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


def _print_run(result: SimulationRun, *, as_json: bool) -> int:
    sys.stdout.write(f"{json.dumps(_as_json(result), indent=2) if as_json else result}\n")
    return EXIT_VIOLATION if result.broken else 0


def _print_campaign(
    protocol: ProtocolAdapter, campaign: Campaign, *, rate: float, options: Mapping[str, Any]
) -> None:
    smallest = None
    if options["shrink"] and campaign.violations:
        smallest = shrink(protocol, campaign.violations[0])
    if not options["json"]:
        sys.stdout.write(f"{campaign}\n  {rate:,.0f} schedules/s\n")
        if smallest is not None:
            sys.stdout.write(f"{smallest}\n")
        return
    report = {
        "protocol": campaign.protocol,
        "seed": campaign.seed,
        "schedules": campaign.schedules,
        "schedules_per_s": round(rate),
        "events": campaign.events,
        "violations": campaign.broken,
        "faults": {kind.value: count for kind, count in sorted(campaign.fault_counts.items())},
        "never_occurred": [kind.value for kind in campaign.missing],
        "broken": [{"seed": each.seed, "promise": each.broken} for each in campaign.violations],
        "counterexample": None if smallest is None else _as_json(smallest),
    }
    sys.stdout.write(json.dumps(report, indent=2) + "\n")


def _as_json(result: SimulationRun) -> dict[str, Any]:
    return {
        "protocol": result.protocol,
        "seed": result.seed,
        "broken": result.broken,
        "ended_us": result.ended_us,
        "digest": result.digest,
        "faults": [dataclasses.asdict(fault) for fault in result.faults],
        "trace": [dataclasses.asdict(event) for event in result.trace],
    }

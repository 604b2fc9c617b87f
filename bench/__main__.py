"""Run benchmarks and print the results. A broken case fails the command; a slow one does not."""

import argparse
import subprocess
import sys

from bench import (
    aged,
    caches,
    celery_outbox,
    comparison,
    counters,
    dashboard,
    footprint,
    locks,
    postgresql,
    project_tests,
    queues,
    scaling,
    security,
    tasks,
    transactions,
)
from bench.harness.chunks import CaseFailed
from bench.harness.report import Report
from bench.system import runner as system
from config.servers import ServerError

PARTS = {
    "transactions": transactions.measure,
    "blocks": transactions.measure_blocks,
    "locks": locks.measure,
    "counters": counters.measure,
    "queues": queues.measure,
    "tasks": tasks.measure,
    "celery": celery_outbox.measure,
    "postgresql": postgresql.measure,
    "requests": postgresql.measure_requests,
    "fan-out": postgresql.measure_fan_out,
    "job-shapes": postgresql.measure_shapes,
    "network": postgresql.measure_network,
    "transaction-ratios": transactions.measure_ratios,
    "lock-ratios": locks.measure_ratios,
    "queue-ratios": queues.measure_ratios,
    "caches": caches.measure,
    "security": security.measure,
    "dashboard": dashboard.measure,
    "system": system.measure,
    "footprint": footprint.measure,
    "aged": aged.measure,
    "aged-celery": aged.measure_celery,
    "scaling": scaling.measure,
    "project-tests": project_tests.measure,
}
SECONDS = 80
"""The default time for each table."""
SHORTER_SECONDS = {"security": 25, "aged": 30, "aged-celery": 30}


def main() -> int:
    """Run the benchmarks and return the exit status."""
    arguments = _arguments()
    try:
        parts = arguments.parts or list(PARTS)
        if len(parts) > 1:
            # A comparison starts processes of its own.
            run = _run_part if arguments.against else _run_in_subprocess
            failed = [name for name in parts if run(name, arguments) != 0]
            if failed:
                print(f"error: these parts failed: {', '.join(failed)}", file=sys.stderr)
            return 1 if failed else 0
        return _run_part(parts[0], arguments)
    except KeyboardInterrupt:
        return 130
    except ServerError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1


def _run_part(name: str, arguments: argparse.Namespace) -> int:
    report = Report(as_json=arguments.json)
    seconds = arguments.seconds or SHORTER_SECONDS.get(name, SECONDS)
    try:
        if arguments.against:
            options = [name, "--seconds", str(seconds), "--broker", arguments.broker]
            comparison.measure(report, options, commit=arguments.against, rounds=arguments.rounds)
        else:
            PARTS[name](report, seconds=seconds, broker=arguments.broker)
    except CaseFailed as error:
        report.failures.append(f"{name} stopped early: {error}")
    report.finish()
    return 1 if report.broken else 0


def _run_in_subprocess(name: str, arguments: argparse.Namespace) -> int:
    """Run one part in its own process, because Django's settings name the servers of one part."""
    options = ["--broker", arguments.broker]
    if arguments.seconds:
        options += ["--seconds", str(arguments.seconds)]
    if arguments.json:
        options.append("--json")
    return subprocess.run([sys.executable, "-m", "bench", name, *options], check=False).returncode


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}")
    parser.add_argument(
        "--seconds",
        type=float,
        help=f"time for each table ({SECONDS}; less for {', '.join(SHORTER_SECONDS)})",
    )
    parser.add_argument("--broker", choices=("redis", "rabbitmq"), default="redis")
    parser.add_argument("--json", action="store_true", help="print data instead of tables")
    parser.add_argument("--against", metavar="COMMIT", help="take turns with this commit")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each version (3)")
    arguments = parser.parse_args()
    arguments.parts = [part for several in arguments.parts for part in several.split(",") if part]
    for part in arguments.parts:
        if part not in PARTS:
            parser.error(f"unknown part {part!r}; choose from {', '.join(PARTS)}")
    if arguments.seconds is not None and arguments.seconds <= 0:
        parser.error("--seconds must be above 0")
    if arguments.rounds < 1:
        parser.error(f"--rounds must be at least 1, not {arguments.rounds}")
    if arguments.against and not comparison.is_commit(arguments.against):
        parser.error(f"{arguments.against!r} is not a commit of this checkout; see `git log`")
    return arguments


if __name__ == "__main__":
    sys.exit(main())

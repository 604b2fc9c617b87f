"""The child process of `bench.harness.agents.Agent`, which runs cases on request."""

import importlib
import json
import os
import sys
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from bench.harness.chunks import Case
from config.servers.processes import exit_with


def main(parent: int, module: str, *arguments: str) -> None:
    """Handle requests until standard input closes."""
    exit_with(parent)
    # Redirect prints to standard error, so that standard output carries only responses.
    responses = os.fdopen(os.dup(sys.stdout.fileno()), "w")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
    cases: dict[str, Case] = {}
    for line in sys.stdin:
        try:
            response = {"value": _handle((module, *arguments), cases, json.loads(line))}
        except Exception as error:  # noqa: BLE001 - the failure is reported and the run continues
            response = {"error": f"{type(error).__name__}: {error}"}
        responses.write(json.dumps(response) + "\n")
        responses.flush()


def _handle(factory: Sequence[str], cases: dict[str, Case], request: dict[str, Any]) -> Any:
    match request["action"]:
        case "cases":
            cases.update({each.name: each for each in _make(*factory)})
            return [(each.name, each.chunk_s) for each in cases.values()]
        case "run":
            return asdict(cases[request["case"]].run(request["seconds"]))
        case "repeat":
            return cases[request["case"]].repeat(request["operations"])
    raise ValueError(f"unknown request {request!r}")


def _make(module: str, *arguments: str) -> Sequence[Case]:
    import django

    django.setup()
    made: Sequence[Case] = importlib.import_module(module).cases(*arguments)
    return made


if __name__ == "__main__":
    main(int(sys.argv[1]), *sys.argv[2:])

"""Runs callers that die at a failpoint.

A server without threads or connections forks each caller, so Django starts only once.
"""

import json
import os
import signal
import subprocess
import sys
from functools import cache
from importlib import import_module
from pathlib import Path

import django

FAILPOINTS = Path(__file__).with_name("failpoints")


@cache
def server():
    """Start the server, which exits with this process."""
    FAILPOINTS.mkdir()
    return subprocess.Popen(
        [sys.executable, __file__],
        env=os.environ | {"CONCORD_FAILPOINTS_DIR": str(FAILPOINTS)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def kill_at(failpoint, scenario, *arguments):
    """Call `scenario.run(*arguments)` in another process, and kill it at `failpoint`."""
    kind = type(scenario)
    request = [kind.__module__, kind.__name__, scenario.variant, arguments]
    armed = FAILPOINTS / f"{failpoint}.arm"
    armed.write_text('{"action": "kill"}')
    print(json.dumps(request), file=server().stdin, flush=True)
    status = int(server().stdout.readline())
    armed.unlink(missing_ok=True)
    assert status == -signal.SIGKILL, f"the caller exited with {status} before {failpoint}"


def serve():
    django.setup()
    import_module("scenarios")
    for line in sys.stdin:
        module, kind, variant, arguments = json.loads(line)
        scenario = getattr(import_module(module), kind)(variant)
        if (pid := os.fork()) == 0:
            scenario.run(*arguments)
            return
        _, status = os.waitpid(pid, 0)
        sys.stdout.write(f"{os.waitstatus_to_exitcode(status)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    serve()

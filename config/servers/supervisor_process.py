"""A handle on a running supervisor, which is controlled through its standard input and output."""

import json
import subprocess
import sys
from pathlib import Path
from typing import IO, Any, cast

from config.servers.errors import ServerError

_PROJECT = Path(__file__).resolve().parents[2]
_EXIT_TIMEOUT_S = 30.0


class SupervisorProcess:
    """A supervisor that exits with the process ``owner``, or only on SIGTERM if ``owner`` is 0.

    ``log`` receives its output and that of its programs; the default is our standard error.
    """

    def __init__(self, owner: int, log: IO[bytes] | None = None) -> None:
        self._process = subprocess.Popen(  # noqa: S603 - our own module
            [sys.executable, "-m", "config.servers.supervisor", str(owner)],
            cwd=_PROJECT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            # Ctrl-C in the terminal must reach only us, so that the supervisor stops things in
            # order.
            start_new_session=True,
        )
        self._requests = cast("IO[bytes]", self._process.stdin)
        self._responses = cast("IO[bytes]", self._process.stdout)

    @property
    def pid(self) -> int:
        """The supervisor's pid."""
        return self._process.pid

    def request(self, action: str, **arguments: Any) -> dict[str, Any]:
        """Send a request and return the response.

        Raises:
            ServerError: the request failed, or the supervisor has exited.
        """
        request = {"action": action} | arguments
        try:
            self._requests.write(json.dumps(request).encode() + b"\n")
            self._requests.flush()
            line = self._responses.readline()
        except OSError:
            line = b""
        if not line:
            raise ServerError("the supervisor of the private servers has exited")
        response: dict[str, Any] = json.loads(line)
        if not response.pop("ok"):
            raise ServerError(response["error"])
        return response

    def shut_down(self) -> None:
        """Make the supervisor stop everything, and wait for it to exit."""
        self.detach()
        try:
            self._process.wait(_EXIT_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def detach(self) -> None:
        """Close the pipes. A supervisor without an owner keeps running."""
        self._requests.close()
        self._responses.close()

"""The state of a project's test run, which keeps the tests away from the project's real data.

`connections.run_isolation` starts the run. It lasts until the process exits, because threads and
exit handlers outlive the runner. The processes that it starts find it in their environment.
"""

import hashlib
import json
import os
import pickle
import secrets
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

OPT_OUT: Final = "CONCORD_ISOLATE_TESTS"
"""The environment variable whose value 0 turns the isolation off."""
UNPREFIXED: Final = "outside_test_run"
"""The option of a store's client that keeps the run's prefix out of its names."""
_INHERITED: Final = "CONCORD_TEST_RUN"


class UsedServer(NamedTuple):
    """The arguments of a store's client, with which the run's clean-up connects again."""

    backend: str
    alias: str
    location: str
    options: Mapping[str, Any]


class IsolatedRun:
    """The prefix of a test run, the databases that it must not use, and what it has to delete."""

    def __init__(self, name: str, directory: Path, real_databases: Iterable[str]) -> None:
        self.name = name
        """The start of every prefix that this process and its children use."""
        self.directory = directory
        """A private directory, in which all processes of the run note what they have used."""
        self.real_databases = set(real_databases)
        self.has_ended = False
        """Whether the clean-up has begun, after which new data would stay on the servers."""
        self._worker = 0
        self._servers: dict[tuple[str, str, object], UsedServer] = {}

    @classmethod
    def create(cls) -> Self:
        """Return a new run. The caller must delete its directory."""
        outer = cls.inherited()
        directory = Path(tempfile.mkdtemp(prefix="concord-test-"))
        name = f"testrun-{secrets.token_hex(4)}"
        return cls(name, directory, outer.real_databases if outer else ())

    @classmethod
    def inherited(cls) -> Self | None:
        """Return the run that has started this process, if any."""
        if not (text := os.environ.get(_INHERITED)):
            return None
        name, directory, real_databases = json.loads(text)
        return cls(name, Path(directory), real_databases)

    def export(self) -> None:
        """Make the programs that this process starts from now on a part of the run."""
        state = [self._name_in(self._worker), str(self.directory), sorted(self.real_databases)]
        os.environ[_INHERITED] = json.dumps(state)

    def prefix(self) -> str:
        """Return this process's prefix. Each worker of `test --parallel` has its own."""
        # Django numbers a worker after the fork, so the inherited clients must ask each time.
        worker: int = getattr(sys.modules.get("django.test.runner"), "_worker_id", 0)
        if worker != self._worker:
            self._worker = worker
            self.export()
        return self._name_in(worker)

    def _name_in(self, worker: int) -> str:
        return f"{self.name}w{worker}" if worker else self.name

    def note_server(self, server: UsedServer) -> None:
        """Record that the run may have data on a server."""
        key = _key_of(server)
        if key in self._servers:
            return
        self._servers[key] = server
        try:
            record = pickle.dumps(server._replace(options=dict(server.options)))
        except Exception:  # noqa: BLE001 - an option can be any object of the project
            plain = {k: v for k, v in server.options.items() if isinstance(v, str | int)}
            record = pickle.dumps(server._replace(options=plain))
        digest = hashlib.sha256(repr(key).encode()).hexdigest()
        with suppress(FileNotFoundError):  # this process has outlived the run
            (self.directory / f"{digest}.server").write_bytes(record)

    def servers(self) -> list[UsedServer]:
        """Return the servers that any process of the run has noted."""
        noted = {}
        for file in self.directory.glob("*.server"):
            with suppress(EOFError):  # its writer was killed
                server = pickle.loads(file.read_bytes())  # noqa: S301 - only this user can write
                noted[_key_of(server)] = server
        return list((noted | self._servers).values())

    def note_declaration(self, kind: str, name: str) -> None:
        """Record a RabbitMQ "queue" or "exchange", because AMQP cannot list them."""
        with suppress(FileNotFoundError), (self.directory / kind).open("a") as file:
            file.write(json.dumps(name) + "\n")

    def declarations(self, kind: str) -> Iterator[str]:
        """Yield the names that any process of the run has passed to `note_declaration`."""
        with suppress(FileNotFoundError):
            yield from map(json.loads, set((self.directory / kind).read_text().splitlines()))


current: IsolatedRun | None = None
"""The run of which this process is a part. None in production, and after the opt-out."""


def prefix_on(server: UsedServer) -> str:
    """Return the run's prefix for a client, or "" if it has none. Note the server for clean-up."""
    if current is None or UNPREFIXED in server.options:
        return ""
    current.note_server(server)
    return current.prefix()


def has_ended_for(server: UsedServer) -> bool:
    """Return whether a client must send nothing more, because the run's data is being deleted."""
    return current is not None and current.has_ended and UNPREFIXED not in server.options


def _key_of(server: UsedServer) -> tuple[str, str, object]:
    return server.backend, server.location, server.options.get("store_prefix")

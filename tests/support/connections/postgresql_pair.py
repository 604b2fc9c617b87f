"""A private PostgreSQL primary and its standby, for failover tests."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg

from config.servers.ports import free_port
from config.servers.postgresql import PostgreSQL
from config.servers.processes import Program
from config.servers.run_folder import RunFolder
from tests.support.process_trees import kill_tree
from tests.support.waiting import until


class Member:
    """One server of the pair."""

    def __init__(self, program: Program, *, port: int, password: str) -> None:
        self.port = port
        self.data = Path(program.arguments[program.arguments.index("-D") + 1])
        self._program, self._password = program, password
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server and wait until it accepts queries."""
        program, account = self._program, self._program.account
        assert program.log is not None
        with program.log.open("ab") as log:
            self._process = subprocess.Popen(
                # Keep shared memory in the data folder, or a killed server would leak it.
                [*program.arguments, "-p", str(self.port), "-c", "dynamic_shared_memory_type=mmap"],
                cwd=program.folder,
                env=dict(program.environment),
                stdout=log,
                stderr=log,
                user=None if account is None else account.uid,
                group=None if account is None else account.gid,
                extra_groups=None if account is None else [],
            )
        until(
            lambda: self._process.poll() is not None or self.ask("SELECT 1"),
            retry_on=psycopg.OperationalError,
        )
        status = self._process.poll()
        assert status is None, f"exit status {status}: {program.log.read_text()[-2_000:]}"

    def stop(self) -> None:
        """Shut the server down cleanly."""
        assert self._process is not None
        self._process.send_signal(self._program.stop_signal)
        self._process.wait()

    def kill(self) -> None:
        """Kill the server and its sessions, like a power cut. Does nothing if it has exited."""
        if self._process is None or self._process.poll() is not None:
            return
        kill_tree(self._process.pid)
        self._process.wait()

    def ask(self, sql: str, *, database: str = "postgres") -> list[tuple[Any, ...]]:
        """Run SQL as the superuser."""
        with psycopg.connect(
            host="127.0.0.1",
            port=self.port,
            user="postgres",
            password=self._password,
            dbname=database,
            connect_timeout=2,
            autocommit=True,
        ) as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else []

    def set(self, name: str, value: str) -> None:
        """Change a setting of the running server."""
        self.ask(f"ALTER SYSTEM SET {name} = '{value}'")
        self.ask("SELECT pg_reload_conf()")

    def follow(self, other: Member) -> None:
        """Make this stopped server a standby of `other`, starting from a copy of its data."""
        shutil.rmtree(self.data, ignore_errors=True)
        shutil.copytree(other.data, self.data)
        (self.data / "standby.signal").touch()
        with (self.data / "postgresql.auto.conf").open("a") as settings:
            where = f"host=127.0.0.1 port={other.port} user=postgres password={self._password}"
            settings.write(f"primary_conninfo = '{where}'\n")
        if self._program.account is not None:
            self._program.account.chown(self.data)


class Pair:
    """A primary and its standby, which can swap roles."""

    def __init__(self, primary: Member, standby: Member, url: str) -> None:
        self.primary, self.standby = primary, standby
        self.url = url
        """The URL of a database on both servers, with the port of the first primary."""

    def join(self) -> None:
        """Start the standby, with synchronous replication."""
        self.primary.stop()
        self.standby.follow(self.primary)
        self.primary.start()
        self.standby.start()
        self.primary.set("synchronous_standby_names", "*")
        following = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"
        until(lambda: bool(self.primary.ask(following)), "it follows")

    def fail_over(self) -> None:
        """Kill the primary and promote the standby."""
        self.primary.kill()
        self.primary, self.standby = self.standby, self.primary
        self.primary.ask("SELECT pg_promote()")


@contextmanager
def pair() -> Iterator[Pair]:
    """Yield two servers. Only the primary runs until `join` is called."""
    run = RunFolder()
    server = PostgreSQL(run)
    (program,) = server.install()
    password = server._superuser_password
    first = Member(program, port=server._port, password=password)
    arguments = (program.arguments[0], "-D", str(first.data.with_name("copy")))
    second = Member(replace(program, arguments=arguments), port=free_port(), password=password)
    try:
        first.start()
        server.initialize()
        yield Pair(first, second, server.environment()["DATABASE_URL"])
    finally:
        first.kill()
        second.kill()
        run.remove()

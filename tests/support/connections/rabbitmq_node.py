"""Controls the test run's RabbitMQ: rabbitmqctl, freezing, and a plain client."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import amqp

from config.servers import Servers, binaries
from tests.support.waiting import until


class Node:
    """One RabbitMQ node."""

    def __init__(self, servers: Servers, url: str) -> None:
        self.servers = servers
        self.url = url

    @property
    def port(self) -> int:
        port = urlsplit(self.url).port
        assert port is not None
        return port

    def through(self, port: int) -> str:
        """Return the node's URL through a proxy on this port."""
        return self.url.replace(f":{self.port}/", f":{port}/")

    def control(self, *arguments: str) -> str:
        """Run ``rabbitmqctl``."""
        environ = Path(f"/proc/{self.servers.pid('rabbitmq')}/environ").read_bytes()
        pairs = [pair.partition("=") for pair in environ.decode().split("\0") if pair]
        variables = {name: value for name, _, value in pairs}
        inherited = (
            "ERL_EPMD_PORT",
            "ERL_EPMD_ADDRESS",
            "HOME",
            "PATH",
            "LANG",
            "RABBITMQ_NODENAME",
        )
        environment = {name: variables[name] for name in inherited if name in variables}
        environment["RABBITMQ_CONF_ENV_FILE"] = "/dev/null"
        done = subprocess.run(
            [binaries.rabbitmq() / "rabbitmqctl", "--quiet", *arguments],
            env=environment,
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def stop_queue(self, name: str) -> None:
        """End a durable queue's process, as when its node in a cluster is down."""
        queue = f'rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"{name}">>))'
        self.control("eval", f"{{ok, Q}} = {queue}, sys:terminate(amqqueue:get_pid(Q), shutdown).")

    @contextmanager
    def frozen(self) -> Iterator[None]:
        """Suspend the node during the block."""
        pid = self.servers.pid("rabbitmq")
        os.kill(pid, signal.SIGSTOP)
        # Each thread keeps running, and can still reply, until it has handled the signal.
        threads = list(Path(f"/proc/{pid}/task").glob("*/stat"))
        until(
            lambda: all(each.read_text().rpartition(")")[2].split()[0] == "T" for each in threads)
        )
        try:
            yield
        finally:
            os.kill(pid, signal.SIGCONT)

    @contextmanager
    def client(self) -> Iterator[amqp.Channel]:
        """Yield a py-amqp channel, for inspecting the server."""
        parts = urlsplit(self.url)
        connection = amqp.Connection(
            host=f"{parts.hostname}:{parts.port}",
            userid=parts.username,
            password=parts.password,
            virtual_host="/",
        )
        connection.connect()
        try:
            yield connection.channel()
        finally:
            connection.close()

    @contextmanager
    def alarm(self) -> Iterator[None]:
        """Make the node block publishers during the block, as it does when short of memory."""
        resource = "{resource_limit, memory, node()}"
        self.control("eval", f"rabbit_alarm:set_alarm({{{resource}, []}}).")
        try:
            yield
        finally:
            self.control("eval", f"rabbit_alarm:clear_alarm({resource}).")

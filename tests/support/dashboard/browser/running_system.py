"""The demo project as real processes, of which a test can freeze any one."""

import subprocess
import sys
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import psutil

from config.servers.ports import free_port
from tests.support.connections.own_redis import OwnRedis
from tests.support.connections.postgresql_pair import pair
from tests.support.dashboard.users import ROOT, Web
from tests.support.dashboard.workers import forget_workers
from tests.support.process_trees import frozen_process
from tests.support.stack import COMMANDS, Stack


@dataclass
class RunningSystem:
    """The web process, the background processes, and the pids of the private servers."""

    web: Web
    stack: Stack
    server_pids: dict[str, int]

    def frozen(self, name):
        """Suspend a background process or a server, with its children."""
        return frozen_process(self.server_pids.get(name) or self.stack.pid(name))

    def start_load(self, *options):
        """Run the bank's transactions until the system stops."""
        self.stack.run("load", ("manage.py", "demo", *options))


@contextmanager
def running_system(servers, environment, folder):
    """Start everything. The broker and the database bank_b get servers of their own."""
    with ExitStack() as cleanup:
        broker = OwnRedis(folder)
        cleanup.callback(broker.kill)
        database = cleanup.enter_context(pair())
        port = free_port()
        environment = environment | {
            "DJANGO_SETTINGS_MODULE": "tests.support.dashboard.browser.drill_settings",
            "DRILL_BROKER_URL": broker.url,
            "BANK_B_URL": database.url,
            "PORT": str(port),
            "LOG_LEVEL": "ERROR",
        }
        migrate = [sys.executable, "manage.py", "migrate", "--database=bank_b", "--verbosity=0"]
        subprocess.run(migrate, cwd=ROOT, env=environment, check=True)
        forget_workers()
        cleanup.callback(forget_workers)
        stack = Stack(servers, environment)
        cleanup.callback(stack.stop)
        stack.start(*COMMANDS)
        web = Web(port=port, environment=environment, log=folder / "web.log")
        cleanup.callback(web.stop)
        web.start()
        postmaster = int((database.primary.data / "postmaster.pid").read_text().split()[0])
        yield RunningSystem(web, stack, {"broker": broker.process.pid, "bank_b": postmaster})


@contextmanager
def busy_cpus(processes_per_core):
    """Keep every core busy."""
    command = [sys.executable, "-c", "import os\np = os.getppid()\nwhile os.getppid() == p: pass"]
    count = processes_per_core * psutil.cpu_count()
    burners = [subprocess.Popen(command) for _ in range(count)]
    try:
        yield
    finally:
        for burner in burners:
            burner.kill()
            burner.wait()

"""Run the whole demo on this machine until Ctrl-C (`make up`, or `manage.py runserver`).

This starts the servers, migrates, creates the demo login, and runs the web server and
``concord run``. The demo load follows once the workers are ready. All are children of the
supervisor, which stops them when this process exits or is killed. This process exits with the
``make`` that started it (``--parent``).
"""

import argparse
import os
import secrets
import signal
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from types import FrameType

from config.private_files import local_secret
from config.running_demo import RunningDemo, published
from config.servers import ServerError, Servers, wheels
from config.servers.processes import exit_with
from config.web_address import WebAddress

_READY_TIMEOUT_S = 300.0
_POLL_S = 0.5
_USER = "demo"
_ACCOUNTS = 200
_MANAGE = (sys.executable, "manage.py")
_WORKERS = (
    *_MANAGE,
    "concord",
    "run",
    "--queues",
    "celery,loyalty",
    "--concurrency",
    "2,call=1",
    "--drain-timeout",
    "6",
)
_TRAFFIC = (*_MANAGE, "demo", f"--accounts={_ACCOUNTS}", "--clerks=6", "--letters=6")


def run(addrport: str | None = None, *, use_ipv6: bool = False, parent: int | None = None) -> int:
    """Run the demo on `addrport`, or else on PORT, and return the exit status."""
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _stop)
    try:
        if parent is not None:
            exit_with(parent)
        address = WebAddress.parse(addrport or os.environ.get("PORT", "8000"), use_ipv6=use_ipv6)
        address.check_free()
        wheels.install_if_missing()
        _print("starting the demo's servers")
        with Servers("postgresql", "redis", *_broker()) as servers:
            _serve(servers, address)
    except KeyboardInterrupt:
        _print("stopped")
        return 0
    except ServerError as error:
        _print(f"error: {error}")
        return 1
    return 0


def _serve(servers: Servers, address: WebAddress) -> None:
    environment = servers.environment | _local_profile(address)
    os.environ.update(environment)
    password = _prepare_databases()
    with published(RunningDemo(url=address.url, environment=environment)):
        _print("starting the workers")
        servers.run("web", _web_server(address))
        servers.run("run", _WORKERS)
        _await_ready(lambda: _web_problem(address) or _worker_problem())
        # An earlier transaction would pass its deadline, and count as failed for 15 minutes.
        servers.run("demo", _TRAFFIC)
        _await_ready(_traffic_problem)
        _announce(address, password)
        while servers.pids():
            time.sleep(_POLL_S)


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parent", type=int, help="exit when the process with this pid exits")
    return parser.parse_args()


def _stop(number: int, frame: FrameType | None) -> None:
    # A second Ctrl-C must not interrupt the cleanup.
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, signal.SIG_IGN)
    raise KeyboardInterrupt


def _broker() -> tuple[str, ...]:
    return ("rabbitmq",) if os.environ.get("BROKER") == "rabbitmq" else ()


def _local_profile(address: WebAddress) -> dict[str, str]:
    """Return environment variables for plain HTTP, keeping most of those already set."""
    profile = {
        "ALLOWED_HOSTS": address.allowed_hosts,
        "BROKER": "redis",
        "DJANGO_SETTINGS_MODULE": "config.settings",
        "DEMO_ATOMIC": "1",
        "DEMO_SCENES": "1",
        "HTTPS": "0",
        "LOG_JSON": "0",
        "LOG_LEVEL": "WARNING",
        "PYTHONUNBUFFERED": "1",
        # Under root, each worker would otherwise print a long warning.
        "PYTHONWARNINGS": "ignore:You're running the worker with superuser",
        "STATIC_MANIFEST": "0",
    }
    chosen = {name: os.environ.get(name, default) for name, default in profile.items()}
    chosen |= {"DEMO": "1", "PORT": str(address.port)}
    # A browser would remember both, also for the next project on this address.
    chosen |= {"SECURE_SSL_REDIRECT": "0", "SECURE_HSTS_SECONDS": "0"}
    keys = {
        "SECRET_KEY": local_secret("secret-key", size=50),
        "SIGNING_KEYS": f"1:{local_secret('signing-key', size=32)}",
    }
    # Encrypted arguments cannot be searched, so only data that outlives the demo is encrypted.
    if any(os.environ.get(name) for name in ("DATABASE_URL", "REDIS_URL")):
        keys["ENCRYPTION_KEYS"] = f"1:{local_secret('encryption-key', size=32)}"
    return chosen | {name: os.environ.get(name) or key for name, key in keys.items()}


def _prepare_databases() -> str:
    """Create and migrate the databases, create the demo login, and return its password."""
    import django
    from django.core.management import call_command
    from django.db import connections

    django.setup()
    _print("preparing the databases")
    _create_bank_databases()
    for alias in connections:
        call_command("migrate", database=alias, verbosity=0, interactive=False)
    _open_accounts()
    password = _create_login()
    connections.close_all()
    return password


def _create_bank_databases() -> None:
    """Create the demo's databases, which an external DATABASE_URL server may not have."""
    from django.db import connection

    with connection.cursor() as cursor:
        for name in ("bank_a", "bank_b"):
            if f"{name.upper()}_URL" in os.environ:
                continue
            cursor.execute("SELECT 1 FROM pg_database WHERE datname = %s", [name])
            if cursor.fetchone() is None:
                cursor.execute(f"CREATE DATABASE {connection.ops.quote_name(name)}")


def _open_accounts() -> None:
    """Create the accounts, so that the first page already has the total and working buttons."""
    from examples.bank.seed_data import seed

    seed(_ACCOUNTS)


def _create_login() -> str:
    """Create the demo user and return its password: DEMO_PASSWORD, or a new one at every start."""
    from django.contrib.auth import get_user_model

    password = os.environ.get("DEMO_PASSWORD") or secrets.token_urlsafe(9)
    user, _ = get_user_model().objects.get_or_create(username=_USER)
    user.is_staff = user.is_superuser = user.is_active = True
    user.set_password(password)
    user.save()
    return password


def _web_server(address: WebAddress) -> list[str]:
    return [
        sys.executable,
        "-m",
        "uvicorn",
        "config.asgi:application",
        "--host",
        address.host,
        "--port",
        str(address.port),
        "--lifespan",
        "off",
        "--no-access-log",
        "--log-level",
        "warning",
        "--no-server-header",
        "--ws-max-size",
        "65536",
        "--timeout-graceful-shutdown",
        "2",
    ]


def _await_ready(find_problem: Callable[[], str | None]) -> None:
    from django.db import connections

    from coordination.health.api import reset_health

    deadline = time.monotonic() + _READY_TIMEOUT_S
    try:
        while problem := find_problem():
            if time.monotonic() > deadline:
                raise ServerError(f"not ready after {_READY_TIMEOUT_S:.0f} s: {problem}")
            time.sleep(_POLL_S)
    finally:
        reset_health()
        connections.close_all()


def _web_problem(address: WebAddress) -> str | None:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with without_proxy.open(f"{address.url}readyz", timeout=5):
            return None
    except urllib.error.HTTPError as error:
        return error.read(1_000).decode(errors="replace")
    except OSError as error:
        return str(error)


def _worker_problem() -> str | None:
    """Name the roles without a heartbeat. A Celery worker sends its first once it consumes."""
    from coordination.health.api import read_health

    missing = [role for role, is_running in read_health().roles.items() if not is_running]
    return f"no heartbeat from {', '.join(missing)}" if missing else None


def _traffic_problem() -> str | None:
    """Report missing records, without which the first page's menu would lack their pages."""
    from coordination.counters.observe.records import CounterRecord
    from coordination.locks.observe.records import LockRecord

    if LockRecord.objects.exists() and CounterRecord.objects.exists():
        return None
    return "the observer has recorded no traffic"


def _announce(address: WebAddress, password: str) -> None:
    _print(
        f"\n  Concord is up: {address.url}\n"
        f"  login {_USER}, password {password}\n"
        "  Ctrl-C stops everything\n"
    )


def _print(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(run(parent=_arguments().parent))

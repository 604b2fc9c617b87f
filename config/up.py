"""Run the whole demo on this machine until Ctrl-C (`make up`).

This starts the servers, migrates, creates the demo login, and runs the web server,
``concord run`` and the demo load. All are children of the supervisor, which stops them when this
process exits or is killed. This process exits with the ``make`` that started it (``--parent``).
"""

import argparse
import os
import secrets
import signal
import socket
import sys
import time
import urllib.error
import urllib.request
from types import FrameType

from config.private_files import local_secret
from config.servers import ServerError, Servers
from config.servers.processes import exit_with

_HOST = "127.0.0.1"
_READY_TIMEOUT_S = 90.0
_PYTHON = sys.executable
_USER = "demo"


def main() -> int:
    """Run the demo and return the exit status."""
    arguments = _arguments()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, _stop)
    try:
        if arguments.parent is not None:
            exit_with(arguments.parent)
        port = _free_port()
        profile = _local_profile(port)
        with Servers("postgresql", "redis", *_broker()) as servers:
            os.environ.update(servers.environment)
            os.environ.update(profile)
            password = _prepare_databases()
            for name, command in _processes(port).items():
                servers.run(name, command)
            _await_ready(port)
            _announce(port, password)
            while servers.pids():
                time.sleep(0.5)
    except KeyboardInterrupt:
        _print("stopped")
        return 0
    except ServerError as error:
        _print(f"error: {error}")
        return 1
    return 0


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parent", type=int, help="exit when the process with this pid exits")
    return parser.parse_args()


def _stop(number: int, frame: FrameType | None) -> None:
    # A second Ctrl-C must not interrupt the cleanup.
    for each in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(each, signal.SIG_IGN)
    raise KeyboardInterrupt


def _free_port() -> int:
    """Return the port to serve on, failing early with a clear error if it is in use."""
    text = os.environ.get("PORT", "8000")
    if not text.isdigit() or not 0 < int(text) < 65_536:
        raise ServerError(f"PORT={text}: a port is a number from 1 to 65535")
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((_HOST, int(text)))
        except OSError as error:
            raise ServerError(
                f"port {text} cannot be used ({error.strerror}): set PORT to a free one"
            ) from error
    return int(text)


def _broker() -> tuple[str, ...]:
    return ("rabbitmq",) if os.environ.get("BROKER") == "rabbitmq" else ()


def _local_profile(port: int) -> dict[str, str]:
    """Return environment variables for plain HTTP on loopback, keeping those already set."""
    profile = {
        "DJANGO_SETTINGS_MODULE": "config.settings",
        "DEMO": "1",
        "DEMO_ATOMIC": "1",
        "DEMO_SCENES": "1",
        "HTTPS": "0",
        "LOG_JSON": "0",
        "LOG_LEVEL": "WARNING",
        "PORT": str(port),
        "PYTHONUNBUFFERED": "1",
        # Under root, each worker would otherwise print a long warning.
        "PYTHONWARNINGS": "ignore:You're running the worker with superuser",
        "STATIC_MANIFEST": "0",
    }
    chosen = {name: os.environ.get(name, default) for name, default in profile.items()}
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


def _create_login() -> str:
    """Create the demo user and return its password: DEMO_PASSWORD, or a new one at every start."""
    from django.contrib.auth import get_user_model

    password = os.environ.get("DEMO_PASSWORD") or secrets.token_urlsafe(9)
    user, _ = get_user_model().objects.get_or_create(username=_USER)
    user.is_staff = user.is_superuser = user.is_active = True
    user.set_password(password)
    user.save()
    return password


def _processes(port: int) -> dict[str, list[str]]:
    """Return the command of each process by name."""
    manage = [_PYTHON, "manage.py"]
    return {
        "web": [
            *(_PYTHON, "-m", "uvicorn", "config.asgi:application"),
            *("--host", _HOST, "--port", str(port), "--lifespan", "off", "--no-access-log"),
            *("--log-level", "warning", "--no-server-header", "--ws-max-size", "65536"),
            *("--timeout-graceful-shutdown", "2"),
        ],
        "run": [
            *(*manage, "concord", "run", "--queues", "celery"),
            *("--concurrency", "2,call=1", "--drain-timeout", "6"),
        ],
        "demo": [*manage, "demo", "--clerks", "6", "--letters", "6"],
    }


def _await_ready(port: int) -> None:
    deadline = time.monotonic() + _READY_TIMEOUT_S
    last = "no response"
    while time.monotonic() < deadline:
        try:
            with urllib.request.urlopen(f"http://{_HOST}:{port}/readyz", timeout=5):
                return
        except urllib.error.HTTPError as error:
            last = error.read(1_000).decode(errors="replace")
        except OSError as error:
            last = str(error)
        time.sleep(0.2)
    raise ServerError(f"not ready after {_READY_TIMEOUT_S:.0f} s: {last}")


def _announce(port: int, password: str) -> None:
    _print(
        f"\n  Concord is up: http://{_HOST}:{port}/\n"
        f"  login {_USER}, password {password}\n"
        "  Ctrl-C stops everything\n"
    )


def _print(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())

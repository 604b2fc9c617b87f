"""The demo project defaults to production settings and rejects unsafe ones."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.connections.deployed_project import connect
from tests.support.connections.own_redis import OwnRedis

ROOT = Path(__file__).resolve().parents[3]
PRODUCTION = {
    "SECRET_KEY": "0Zq8-a-long-random-key-drawn-for-this-test-alone-7fTz6Wb1xXn3",
    "ALLOWED_HOSTS": "concord.example",
    "ORIGINS": "https://concord.example",
    "SIGNING_KEYS": f"1:{'s' * 32}",
    "ENCRYPTION_KEYS": f"1:{'e' * 43}",
}
OURS = (
    "DEBUG",
    "DEMO",
    "HTTPS",
    "SECRET_KEY",
    "STATIC_MANIFEST",
    "ALLOWED_HOSTS",
    "ORIGINS",
    "BROKER",
    "FAILPOINTS",
    "CONN_MAX_AGE",
    "STATIC_ROOT",
    "PORT",
)


def manage(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {k: v for k, v in os.environ.items() if k not in OURS} | variables
    return subprocess.run(
        [sys.executable, "manage.py", *arguments],
        cwd=ROOT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )


def test_production_passes_the_deployment_check() -> None:
    done = manage("check", "--deploy", "--fail-level", "WARNING", **PRODUCTION)
    assert done.returncode == 0, done.stderr
    assert "no issues" in done.stdout


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("variable", ["SIGNING_KEYS", "ENCRYPTION_KEYS"])
def test_missing_keys_are_an_error_only_if_required(variable) -> None:
    keyless = PRODUCTION | {variable: ""}
    assert manage("check", "--deploy", **keyless).returncode == 0
    done = manage("check", **keyless, REQUIRE_KEYS="1")
    assert (done.returncode, variable in done.stderr) == (1, True)


def test_production_does_not_serve_without_a_secret_key() -> None:
    done = manage("shell", "--no-imports", "--command", "import config.asgi", **PRODUCTION)
    assert done.returncode == 0, done.stderr
    keyless = PRODUCTION | {"SECRET_KEY": ""}
    done = manage("shell", "--no-imports", "--command", "import config.asgi", **keyless)
    assert done.returncode != 0
    assert "SECRET_KEY" in done.stderr


SERVE_A_STATIC_FILE = """
import asyncio
from asgiref.testing import ApplicationCommunicator
from django.test import AsyncRequestFactory
from config.asgi import http_application

async def status():
    scope = AsyncRequestFactory()._base_scope(path="/static/concord/js/shell.js")
    client = ApplicationCommunicator(http_application, scope)
    await client.send_input({"type": "http.request"})
    start = await client.receive_output()
    while (await client.receive_output()).get("more_body"):
        pass
    return start["status"]

print(asyncio.run(status()))
"""


def test_a_static_file_is_served_without_a_warning() -> None:
    served = PRODUCTION | {"HTTPS": "0", "STATIC_MANIFEST": "0", "ALLOWED_HOSTS": "testserver"}
    done = manage("shell", "--no-imports", "--command", SERVE_A_STATIC_FILE, **served)
    assert (done.stdout.strip(), done.stderr) == ("200", "")


def test_the_static_files_of_production_collect(tmp_path: Path) -> None:
    """Every file that a style sheet or module names exists, else hashing fails."""
    done = manage(
        "collectstatic", "--noinput", "--verbosity", "0", STATIC_ROOT=str(tmp_path), **PRODUCTION
    )
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "staticfiles.json").exists()


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_the_broker_is_chosen_by_name(broker: str) -> None:
    program = "from django.conf import settings; print(settings.CELERY_BROKER_URL.split(':')[0])"
    done = manage("shell", "--no-imports", "--command", program, BROKER=broker, **PRODUCTION)
    assert done.stdout.strip() == {"redis": "redis", "rabbitmq": "amqp"}[broker]


def test_an_unknown_broker_is_refused_by_name() -> None:
    done = manage("check", BROKER="kafka", **PRODUCTION)
    assert done.returncode != 0
    assert "BROKER" in done.stderr
    assert "kafka" in done.stderr


def test_a_database_url_names_several_servers_and_options() -> None:
    url = "postgres://concord:pw@one:5432,two:5433/concord?target_session_attrs=read-write"
    program = (
        "from django.conf import settings; one = settings.DATABASES['default'];"
        "print(one['HOST'], one['PORT'], one['OPTIONS']['target_session_attrs'],"
        "one['OPTIONS']['connect_timeout'])"
    )
    done = manage("shell", "--no-imports", "--command", program, DATABASE_URL=url, **PRODUCTION)
    assert done.stdout.strip() == "one,two 5432,5433 read-write 2"


def test_no_migration_is_missing() -> None:
    done = manage("makemigrations", "--check", "--dry-run", DEMO="1", **PRODUCTION)
    assert done.returncode == 0, done.stdout


def test_every_client_reaches_redis_through_its_socket(tmp_path_factory) -> None:
    folder = tmp_path_factory.mktemp("socket")
    options = ("--unixsocket", f"{folder}/r.sock", "--requirepass", "p@ss", "--appendonly", "yes")
    server = OwnRedis(folder, *options)
    url = f"unix://:p%40ss@{folder}/r.sock?db=3"
    try:
        outcomes = connect(
            "store cache broker results redis_probe", REDIS_URL=url, RESULT_BACKEND_URL=url
        )
    finally:
        server.kill()
    assert set(outcomes.values()) == {"works"}, outcomes

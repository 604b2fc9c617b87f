"""The files in deploy/ name commands, options, variables and folders that exist."""

import json
import re
import shlex
from configparser import ConfigParser
from pathlib import Path

import pytest
import yaml
from django.core.management import get_commands, load_command_class
from uvicorn.importer import import_from_string
from uvicorn.main import main as uvicorn_command

from coordination.kernel.server_advice import PREPARED_MIN

ROOT = Path(__file__).resolve().parents[3]
DOCKERFILE = (ROOT / "deploy/Dockerfile").read_text()
COMPOSE = (ROOT / "deploy/compose.yaml").read_text()
SERVICES = yaml.safe_load(COMPOSE)["services"]
PROCFILE = dict(line.split(": ") for line in (ROOT / "deploy/Procfile").read_text().splitlines())
UNIT = ConfigParser()
UNIT.read(ROOT / "deploy/concord.service")
HEROKU_STOP_TIMEOUT = "30"
#: Each long-running command, and the seconds after which its platform kills it.
DAEMONS = {
    "Dockerfile": (
        shlex.join(json.loads(re.search(r"^CMD (.*)", DOCKERFILE, re.MULTILINE)[1])),
        re.search(r"--stop-timeout (\d+)", DOCKERFILE)[1],
    ),
    "unit": (UNIT["Service"]["ExecStart"], UNIT["Service"]["TimeoutStopSec"]),
    **{f"Procfile {name}": (PROCFILE[name], HEROKU_STOP_TIMEOUT) for name in ("web", "worker")},
    **{
        f"compose {name}": (SERVICES[name]["command"], SERVICES[name]["stop_grace_period"])
        for name in ("web", "worker")
    },
}


def parse(command):
    """Return a command's options, as the parser of its own program reads them."""
    program, *arguments = shlex.split(
        command.removeprefix("REQUIRE_KEYS=1 ").replace("$PORT", "8000")
    )
    if program == "uvicorn":
        options = uvicorn_command.make_context(program, arguments).params
        assert callable(import_from_string(options["app"]))
        return options
    script, name, *rest = arguments
    assert (Path(program).name, script) == ("python", "manage.py")
    parser = load_command_class(get_commands()[name], name).create_parser(script, name)
    return vars(parser.parse_args(rest))


@pytest.mark.parametrize("name", DAEMONS)
def test_daemon_drains_before_it_is_killed(name):
    command, stop_timeout = DAEMONS[name]
    option = "timeout_graceful_shutdown" if name.endswith("web") else "drain_timeout"

    assert 0 < parse(command)[option] < int(stop_timeout.removesuffix("s"))


@pytest.mark.parametrize(
    "command",
    [
        PROCFILE["release"],
        SERVICES["migrate"]["command"],
        re.search(r"^RUN (python manage\.py .*)", DOCKERFILE, re.MULTILINE)[1],
    ],
)
def test_setup_command_asks_no_questions(command):
    assert parse(command)["interactive"] is False


def test_settings_read_every_variable_that_compose_sets():
    settings = (ROOT / "config/settings.py").read_text()
    read = re.findall(r'(?:env\.\w+|_database|keys_from|read_url)\("(\w+)"', settings)
    read += [name.replace("_URL", "_PASSWORD") for name in read]

    # Uvicorn reads FORWARDED_ALLOW_IPS.
    assert set(SERVICES["worker"]["environment"]) <= {*read, "FORWARDED_ALLOW_IPS"}


def test_every_deployment_requires_signing_and_encryption_keys():
    assert "\nENV REQUIRE_KEYS=1\n" in DOCKERFILE
    assert "REQUIRE_KEYS=1" in UNIT["Service"]["Environment"].split()
    assert all(command.startswith("REQUIRE_KEYS=1 ") for command in PROCFILE.values())


def test_libpq_may_look_for_certificates_in_the_home_folder():
    service = UNIT["Service"]

    assert f"HOME=/var/lib/{service['StateDirectory']}" in service["Environment"].split()
    assert "\nENV HOME=/app\n" in DOCKERFILE


def test_no_unescaped_password_becomes_part_of_a_url():
    assert not re.search(r"://\S*\$\{\w*PASSWORD", COMPOSE)


def test_secrets_have_no_defaults():
    secrets = set(re.findall(r"\$\{(\w*(?:SECRET|PASSWORD|KEYS)\w*)(.{0,2})", COMPOSE))

    assert secrets == {
        (name, ":?")
        for name in (
            "SECRET_KEY",
            "POSTGRES_PASSWORD",
            "REDIS_PASSWORD",
            "RABBITMQ_PASSWORD",
            "SIGNING_KEYS",
            "ENCRYPTION_KEYS",
            "AUDIT_KEYS",
        )
    }


def test_nothing_runs_as_root():
    users = [service.get("user") for service in SERVICES.values() if "image" in service]
    users += [re.findall(r"^USER (.*)", DOCKERFILE, re.MULTILINE)[-1], UNIT["Service"]["User"]]

    assert not {None, "root", "0"} & set(users)


def test_postgresql_can_prepare_transactions():
    limit = re.search(r"max_prepared_transactions=(\d+)", SERVICES["postgres"]["command"])[1]

    assert int(limit) >= PREPARED_MIN


def test_image_has_every_package_of_the_project():
    copied = set(re.findall(r"^COPY (\S+)", DOCKERFILE, re.MULTILINE))
    packages = {path.parent.name for path in ROOT.glob("*/__init__.py")}

    assert all((ROOT / name).exists() for name in copied)
    assert packages - copied == {"bench", "examples", "tests"}

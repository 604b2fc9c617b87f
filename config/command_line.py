"""Runs a command of `manage.py`: in a deployment, on the demo's servers, or without servers.

Without any configuration, the production defaults would end most commands in a traceback.
"""

import os
import sys
from collections.abc import Mapping, Sequence
from enum import Enum, auto

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import execute_from_command_line
from django.db import OperationalError, connection

DEPLOYMENT_VARIABLES = (
    "SECRET_KEY",
    "SIGNING_KEYS",
    "ENCRYPTION_KEYS",
    "AUDIT_KEYS",
    "REQUIRE_KEYS",
    "DATABASE_URL",
    "DATABASE_PASSWORD",
    "BANK_A_URL",
    "BANK_B_URL",
    "PGHOST",
    "PGHOSTADDR",
    "PGSERVICE",
    "REDIS_URL",
    "REDIS_PASSWORD",
    "RESULT_BACKEND_URL",
    "RESULT_BACKEND_PASSWORD",
    "RABBITMQ_URL",
    "RABBITMQ_PASSWORD",
    "CELERY_BROKER_URL",
    "ZOOKEEPER_HOSTS",
    "METRICS_TOKEN",
    "BEHIND_PROXY",
)
"""Each names a server or a secret. Even an empty one rules the demo out: its value may be lost."""

_NEED_SERVERS = {
    "migrate",
    "showmigrations",
    "sqlmigrate",
    "sqlflush",
    "sqlsequencereset",
    "inspectdb",
    "shell",
    "dbshell",
    "dumpdata",
    "loaddata",
    "flush",
    "createcachetable",
    "testserver",
    "createsuperuser",
    "changepassword",
    "clearsessions",
    "remove_stale_contenttypes",
    "concord",
    "demo",
    "visitor_transfer",
}
_WRITE_MIGRATIONS = {"makemigrations", "squashmigrations", "optimizemigration"}

_TEST_ADVICE = (
    "Concord's tests run with pytest, on servers that they start themselves.\n"
    "Run `make test`, or a part with `make test-all TESTS=tests/locks`."
)
_MIGRATE_ADVICE = (
    "Nothing was migrated: DATABASE_URL is not set, and the demo migrates its own databases.\n"
    "Start it with `python manage.py runserver`."
)
_START_ADVICE = (
    "`{command}` needs a database, but the demo is not running and DATABASE_URL is not set.\n"
    "Run `python manage.py runserver` in another terminal, and then repeat this command."
)


class Mode(Enum):
    """How to run a command."""

    UNCHANGED = auto()
    PARTLY_CONFIGURED = auto()
    """Unchanged, but a missing key or database is explained without a traceback."""
    START_DEMO = auto()
    JOIN_DEMO = auto()
    MODELS_ONLY = auto()
    NAME_PYTEST = auto()


def choose_mode(arguments: Sequence[str], environment: Mapping[str, str]) -> Mode:
    """Decide how to run `manage.py` with these arguments."""
    command = arguments[0] if arguments else "help"
    if command == "test":
        return Mode.NAME_PYTEST
    is_deployment = environment.get("SECRET_KEY") and environment.get("DATABASE_URL")
    if is_deployment or {"-h", "--help", "--version"}.intersection(arguments):
        return Mode.UNCHANGED
    if _configured_variables(environment):
        return Mode.PARTLY_CONFIGURED
    if command == "runserver":
        return Mode.START_DEMO
    if command in _WRITE_MIGRATIONS:
        return Mode.MODELS_ONLY
    # An image's `collectstatic` has no configuration either, and needs the production defaults.
    return Mode.JOIN_DEMO if _needs_servers(command, arguments[1:]) else Mode.UNCHANGED


def _needs_servers(command: str, options: Sequence[str]) -> bool:
    if command == "check":
        return any(option.startswith("--database") for option in options)
    if command == "concord" and (not options or options[0] == "simulate"):
        return False
    return command in _NEED_SERVERS or command.startswith("axes_")


def _configured_variables(environment: Mapping[str, str]) -> list[str]:
    # The settings read no `SECRET_KEY_FILE`, but a container that sets one is not a demo.
    names = [f"{name}{suffix}" for name in DEPLOYMENT_VARIABLES for suffix in ("", "_FILE")]
    return [name for name in names if name in environment]


def execute(argv: list[str]) -> None:
    """Run the command line, or exit with two lines that name the right command."""
    match choose_mode(argv[1:], os.environ):
        case Mode.UNCHANGED:
            execute_from_command_line(argv)
        case Mode.PARTLY_CONFIGURED:
            _execute_partly_configured(argv)
        case Mode.START_DEMO:
            _start_demo(argv)
        case Mode.JOIN_DEMO:
            _execute_in_demo(argv)
        case Mode.MODELS_ONLY:
            os.environ.setdefault("DEMO", "1")
            # With no database, Django skips its check of the applied migrations.
            for database in settings.DATABASES.values():
                database["ENGINE"] = "django.db.backends.dummy"
            execute_from_command_line([*argv, "--skip-checks"])
        case Mode.NAME_PYTEST:
            sys.exit(_TEST_ADVICE)


def _start_demo(argv: list[str]) -> None:
    from django.contrib.staticfiles.management.commands import runserver

    from config import up

    # Only Django's parser is used: its command would load the settings before the servers exist.
    parser = runserver.Command().create_parser(argv[0], "runserver")
    parser.called_from_command_line = True
    options = parser.parse_args(argv[2:])
    sys.exit(up.run(options.addrport, use_ipv6=options.use_ipv6))


def _execute_in_demo(argv: list[str]) -> None:
    from config import running_demo

    if demo := running_demo.find():
        sys.stderr.write(f"Using the demo at {demo.url}\n")
        os.environ.update(demo.environment)
        execute_from_command_line(argv)
    elif argv[1:] == ["migrate"]:
        # `migrate && runserver` must go on. A script's `--no-input` or `--check` fails below.
        sys.stdout.write(f"{_MIGRATE_ADVICE}\n")
    else:
        sys.exit(_START_ADVICE.format(command=argv[1]))


def _execute_partly_configured(argv: list[str]) -> None:
    configured = ", ".join(_configured_variables(os.environ))
    try:
        if argv[1:2] == ["runserver"]:
            # Django would meet these errors in other threads, and keep running.
            _ = settings.SECRET_KEY
            connection.ensure_connection()
            connection.close()
        execute_from_command_line(argv)
    except (ImproperlyConfigured, OperationalError) as error:
        if "--traceback" in argv:
            raise
        cause = " ".join(str(error).split())
        sys.exit(
            f"{type(error).__name__}: {cause}\n"
            "A deployment sets SECRET_KEY, DATABASE_URL and REDIS_URL (config/README.md). "
            f"For the demo, unset {configured} and run `python manage.py runserver`."
        )

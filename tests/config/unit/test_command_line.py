"""`manage.py` uses the demo only if nothing is configured."""

import re
from pathlib import Path

import pytest

from config import settings
from config.command_line import DEPLOYMENT_VARIABLES, Mode, choose_mode
from config.servers import ServerError
from config.web_address import WebAddress


@pytest.mark.parametrize(
    ("arguments", "mode"),
    [
        ("", Mode.UNCHANGED),
        ("check --deploy", Mode.UNCHANGED),
        ("collectstatic --no-input", Mode.UNCHANGED),
        ("concord simulate", Mode.UNCHANGED),
        ("runserver --help", Mode.UNCHANGED),
        ("runserver 8001", Mode.START_DEMO),
        ("check --database=default", Mode.JOIN_DEMO),
        ("concord doctor", Mode.JOIN_DEMO),
        ("axes_reset", Mode.JOIN_DEMO),
        ("makemigrations", Mode.MODELS_ONLY),
        ("test", Mode.NAME_PYTEST),
    ],
)
def test_mode_without_configuration(arguments, mode):
    assert choose_mode(arguments.split(), {"DEBUG": "1"}) is mode


@pytest.mark.parametrize("command", ["runserver", "migrate", "makemigrations"])
def test_any_server_or_secret_rules_the_demo_out(command):
    assert choose_mode([command], {"SECRET_KEY": "k", "DATABASE_URL": "u"}) is Mode.UNCHANGED
    for name in DEPLOYMENT_VARIABLES:
        assert choose_mode([command], {name: ""}) is Mode.PARTLY_CONFIGURED
        assert choose_mode([command], {f"{name}_FILE": "f"}) is Mode.PARTLY_CONFIGURED


def test_every_server_and_secret_of_the_settings_is_listed():
    read = re.findall(r'\("(\w+_(?:URL|KEYS?|TOKEN))"', Path(settings.__file__).read_text())
    assert {"SECRET_KEY", "REDIS_URL"} <= set(read) <= set(DEPLOYMENT_VARIABLES)


@pytest.mark.parametrize(
    ("text", "url", "allowed_host"),
    [
        ("8001", "http://127.0.0.1:8001/", "localhost"),
        ("laptop:80", "http://laptop:80/", "laptop"),
        ("0:8001", "http://127.0.0.1:8001/", "*"),
        ("[::1]:8001", "http://[::1]:8001/", "[::1]"),
    ],
)
def test_address_is_read_as_by_django(text, url, allowed_host):
    address = WebAddress.parse(text)
    assert address.url == url
    assert allowed_host in address.allowed_hosts.split(",")


@pytest.mark.parametrize("text", ["localhost", "0", "65536", "::1", "http://localhost:80"])
def test_bad_address_is_named(text):
    with pytest.raises(ServerError, match=text):
        WebAddress.parse(text)

"""Django's usual commands work in a clone, or stop with two lines that name the right command."""

import shutil
import signal
import subprocess
import sys
from http.client import HTTPConnection

import psutil
import pytest

from config.servers.ports import free_port, listens
from tests.support.make_up import ROOT, Up, unconfigured_environment
from tests.support.waiting import until

MANAGE = (sys.executable, "manage.py")


@pytest.fixture
def clone(tmp_path):
    """A checkout with its own `var`, in which the demos of other tests are not found."""
    shutil.copy(ROOT / "manage.py", tmp_path)
    shutil.copytree(ROOT / "config", tmp_path / "config")
    for name in (
        "concord_dashboard",
        "coordination",
        "dashboard",
        "examples",
        "static",
        "templates",
    ):
        (tmp_path / name).symlink_to(ROOT / name)
    return tmp_path


def manage(clone, *arguments, **variables):
    return subprocess.run(
        [*MANAGE, *arguments],
        cwd=clone,
        env=unconfigured_environment() | variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=90,
        check=False,
    )


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("arguments", "status", "advice"),
    [
        ("migrate", 0, "manage.py runserver"),
        ("migrate --no-input", 1, "manage.py runserver"),
        ("createsuperuser", 1, "manage.py runserver"),
        ("test", 1, "make test"),
    ],
)
def test_command_names_the_right_one(clone, arguments, status, advice):
    (clone / "var").mkdir()
    (clone / "var/demo-1.json").write_text('{"url": "of a killed demo", "environment": {}}')

    done = manage(clone, *arguments.split())

    _cause, fix = done.stdout.splitlines()
    assert advice in fix
    assert done.returncode == status


def test_makemigrations_needs_no_server(clone):
    assert manage(clone, "makemigrations", "--check").stdout == "No changes detected\n"


@pytest.mark.cases(ci=1)
@pytest.mark.parametrize(
    ("secret_key", "missing"), [("", "SECRET_KEY"), ("key", "OperationalError")]
)
def test_partly_configured_runserver_says_what_is_missing(clone, secret_key, missing):
    done = manage(clone, "runserver", str(free_port()), SECRET_KEY=secret_key, PGHOST=str(clone))

    cause, fix = done.stdout.splitlines()
    assert missing in cause
    assert "unset SECRET_KEY, PGHOST" in fix


@pytest.mark.django_db
def test_configured_runserver_serves_plain_http(process_environment):
    port = free_port()
    relaxed = ("HTTPS", "STATIC_MANIFEST")
    production = {name: value for name, value in process_environment.items() if name not in relaxed}
    command = [*MANAGE, "runserver", "--noreload", str(port)]
    with subprocess.Popen(command, cwd=ROOT, env=production) as server:
        client = HTTPConnection("127.0.0.1", port)
        try:
            until(lambda: listens(port), within_s=90)
            client.request("GET", "/login/")
            response = client.getresponse()
            response.read()
        finally:
            client.close()
            server.kill()

    assert response.status == 200
    assert response.headers["Server"].startswith("WSGIServer")
    assert "Secure" not in response.headers["Set-Cookie"]


def test_runserver_starts_the_demo_and_other_commands_join_it(clone):
    port = free_port()
    up = Up([*MANAGE, "runserver", "--noreload", f"localhost:{port}"], folder=clone)
    try:
        family = up.family()
        assert f"http://localhost:{port}/" in "".join(up.lines)
        before_traffic, _ = "".join(up.lines).split("accounts are open")
        assert before_traffic.count("ready for tasks") == 3
        assert "No migrations to apply" in manage(clone, "migrate").stdout
        assert f"port {port} cannot be used" in manage(clone, "runserver", str(port)).stdout
    finally:
        up.make.send_signal(signal.SIGINT)
        output, _ = up.make.communicate(timeout=60)

    assert up.make.returncode == 0
    assert "Traceback" not in output
    assert psutil.wait_procs(family, timeout=30)[1] == []
    assert "not running" in manage(clone, "shell").stdout


def test_ctrl_c_while_the_servers_start_prints_no_traceback(clone):
    with subprocess.Popen(
        [*MANAGE, "runserver", str(free_port())],
        cwd=clone,
        env=unconfigured_environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as server:
        try:
            assert "starting" in server.stdout.readline()
            process = psutil.Process(server.pid)
            until(lambda: len(process.children(recursive=True)) > 1, within_s=90)
        finally:
            server.send_signal(signal.SIGINT)
        output = server.stdout.read()

    assert "Traceback" not in output
    assert output.endswith("stopped\n")

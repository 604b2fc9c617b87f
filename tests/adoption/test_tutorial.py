"""A new user can follow the README, the five-minute start and the tutorial word for word."""

import os
import re
import shutil
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from urllib.parse import unquote, urlsplit

import psycopg
import pytest
from playwright.sync_api import expect, sync_playwright

from config.servers import binaries
from config.servers.ports import free_port
from tests.support.adoption.matrix import PINS, WHEEL
from tests.support.adoption.tutorial_reader import (
    QUICKSTART,
    README,
    CodeBlock,
    TutorialReader,
    blocks_of,
    readme_blocks,
)
from tests.support.scratch_databases import drop_database, scratch_database
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(600)

ROOT = Path(__file__).resolve().parents[2]
GIT_URL = f"git+file://localhost{ROOT}"
DATABASES = ("quickstart", "quickstart_bank")
README_DATABASES = ("shop", "billing")
CONCORD_RUN = "python manage.py concord run"
SHELL = "python manage.py shell"
WAIT_S = 90


def build_wheel(folder):
    """Run the README's command, but leave the wheel outside the checkout."""
    build, export = readme_blocks("Build a wheel")[0].text.splitlines()
    arguments = build.removeprefix("$ python3 ").replace(" dist ", f" {folder} ").split()
    subprocess.run([sys.executable, *arguments, "--quiet"], cwd=ROOT, check=True)
    (wheel,) = folder.glob("*.whl")
    assert export == f"$ export CONCORD=file://$PWD/dist/{wheel.name}"
    return wheel


@pytest.fixture(scope="module", params=["wheel", pytest.param("git", marks=pytest.mark.soak)])
def package_url(request, tmp_path_factory):
    if request.param == "git":
        return GIT_URL
    wheel = WHEEL or build_wheel(tmp_path_factory.mktemp("wheel"))
    return Path(wheel).absolute().as_uri()


@pytest.fixture(scope="module")
def environment(package_url):
    """Return a shell's variables, with the test servers in place of the reader's own."""
    database = urlsplit(os.environ["DATABASE_URL"])
    # pip's configuration may be in the environment, but the checkout and its settings must not be.
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("DJANGO_", "PYTHON", "PYTEST_", "CELERY_", "VIRTUAL_ENV"))
    }
    return inherited | {
        "CONCORD": package_url,
        "PATH": os.pathsep.join(
            [str(Path(sys.executable).resolve().parent), str(binaries.postgresql()), os.defpath]
        ),
        "PIP_COMPILE": "0",  # most of the installed modules are never imported
        "PIP_CONSTRAINT": str(PINS),
        "UVICORN_LOG_LEVEL": "warning",
        "PGHOST": database.hostname,
        "PGPORT": str(database.port),
        "PGUSER": database.username,
        "PGPASSWORD": unquote(database.password),
    }


def installation_and_project():
    """Split the first step of the five-minute start where it creates the project."""
    (block,) = blocks_of(1, QUICKSTART)
    start = block.text.index("$ django-admin")
    return CodeBlock("console", block.text[:start]), CodeBlock("console", block.text[start:])


def start_project(reader):
    """Follow the five-minute start from the installation to the end of step 3."""
    reader.follow(installation_and_project()[1])
    reader.follow(*blocks_of(2, QUICKSTART), *blocks_of(3, QUICKSTART))


@pytest.fixture(scope="module")
def installed(environment, tmp_path_factory):
    """Follow the five-minute start's installation once."""
    reader = TutorialReader(tmp_path_factory.mktemp("installation"), environment)
    reader.follow(installation_and_project()[0])
    return reader


@pytest.fixture(scope="module")
def built(installed, tmp_path_factory):
    """Follow the tutorial to the end of step 3 once, and keep its databases as templates."""
    folder = tmp_path_factory.mktemp("project")
    (folder / "venv").symlink_to(installed.folder / "venv")
    reader = TutorialReader(folder, installed.environment | {"PYTHONWARNINGS": "default"})
    reader.activation = installed.activation
    with closing(connect("postgres")) as admin:
        try:
            start_project(reader)
            reader.follow(*blocks_of(1), *blocks_of(2), *blocks_of(3))
            for name in DATABASES:
                admin.execute(f"ALTER DATABASE {name} RENAME TO {name}_template")
            yield reader
        finally:
            for name in DATABASES:
                drop_database(admin, os.environ["DATABASE_URL"], name)
                drop_database(admin, os.environ["DATABASE_URL"], f"{name}_template")


@pytest.fixture
def reader(built, tmp_path):
    """A reader who has finished step 3, in a copy of the project and its databases."""
    shutil.copytree(built.folder, tmp_path, symlinks=True, dirs_exist_ok=True)
    reader = TutorialReader(tmp_path, built.environment | {"UVICORN_PORT": str(free_port())})
    reader.activation = built.activation
    url = os.environ["DATABASE_URL"]
    with ExitStack() as cleanup:
        for name in DATABASES:
            cleanup.enter_context(scratch_database(url, name, f"{name}_template"))
        yield reader
        print(reader.terminals())
        for command in reader.processes:
            cleanup.callback(reader.stop, command)


def connect(database):
    return psycopg.connect(os.environ["DATABASE_URL"], dbname=database, autocommit=True)


def query(database, statement, *parameters):
    with closing(connect(database)) as connection:
        return [row[0] for row in connection.execute(statement, parameters)]


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def signed_in(reader, chromium, path="/concord/transactions/", indicator="Live"):
    """Open the tutorial's dashboard URL, sign in, and fail on any error in the browser."""
    port = int(reader.environment["UVICORN_PORT"])
    until(lambda: is_listening(port), "the web server listens", within_s=WAIT_S)
    problems = []
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
        page = browser.new_page(base_url=f"http://127.0.0.1:{port}")
        page.set_default_timeout(WAIT_S * 1000)
        page.on("pageerror", lambda error: problems.append(error.stack))
        page.on("console", lambda each: each.type == "error" and problems.append(each.text))
        page.goto(path)
        # The admin's form and the dashboard's have the same ids.
        page.fill("#id_username", "admin")
        page.fill("#id_password", "tutorial")
        page.press("#id_password", "Enter")
        expect(page.locator("#live b")).to_have_text(indicator, timeout=WAIT_S * 1000)
        yield page
        browser.close()
    assert problems == []


def place_orders_and_watch_them(reader, page):
    assert "Inter" in page.evaluate("getComputedStyle(document.body).fontFamily")
    page.evaluate("window.wasNotReloaded = true")

    reader.follow(*blocks_of(5))

    row = page.locator("#rows tr", has_text="checkout").filter(has_text="Committed")
    expect(row).to_have_count(1, timeout=WAIT_S * 1000)
    assert page.evaluate("window.wasNotReloaded")


def test_tutorial_reaches_a_live_dashboard_and_then_workers(built, reader, chromium):
    reader.follow(*blocks_of(4))
    assert len(reader.processes) == 2
    with signed_in(reader, chromium) as page:
        place_orders_and_watch_them(reader, page)

    participant, settings, restart, *order = blocks_of(6)
    reader.follow(participant, settings, restart)
    until(lambda: reader.terminals().count("ready for tasks") == 3, "ready", within_s=WAIT_S)
    reader.follow(*order)

    assert "Traceback" not in reader.terminals()
    assert built.warnings() + reader.warnings() == []


def test_five_minute_start_shows_a_lock_and_its_tasks(installed, chromium, tmp_path):
    (tmp_path / "venv").symlink_to(installed.folder / "venv")
    reader = TutorialReader(tmp_path, installed.environment | {"UVICORN_PORT": str(free_port())})
    reader.activation = installed.activation
    with ExitStack() as cleanup:
        admin = cleanup.enter_context(closing(connect("postgres")))
        cleanup.callback(drop_database, admin, os.environ["DATABASE_URL"], "quickstart")
        start_project(reader)
        reader.follow(*blocks_of(4, QUICKSTART))
        for command in reader.processes:
            cleanup.callback(reader.stop, command)

        with signed_in(reader, chromium, "/concord/locks/", indicator="Polling") as page:
            reader.follow(*blocks_of(5, QUICKSTART))

            expect(page.locator("#rows")).to_contain_text("report:ada", timeout=WAIT_S * 1000)
            page.get_by_role("link", name="Tasks").first.click()
            rows = page.locator("tr", has_text="build_report").filter(has_text="Successful")
            expect(rows).to_have_count(3, timeout=WAIT_S * 1000)

    assert "Traceback" not in reader.terminals()
    assert reader.warnings() == []


def test_tutorial_needs_at_most_15_lines_of_wiring():
    blocks = [*blocks_of(2, QUICKSTART), *blocks_of(1), *blocks_of(2)]
    lines = [line for it in blocks if it.language == "python" for line in it.text.splitlines()]

    assert 0 < len([line for line in lines if line and not line.startswith("#")]) <= 15


def test_examples_of_the_readme_work_in_a_new_project(installed, chromium, tmp_path):
    reader = TutorialReader(tmp_path, installed.environment | {"UVICORN_PORT": str(free_port())})
    reader.activation = f". {installed.folder}/venv/bin/activate; "
    with ExitStack() as cleanup:
        admin = cleanup.enter_context(closing(connect("postgres")))
        for name in README_DATABASES:
            cleanup.callback(drop_database, admin, os.environ["DATABASE_URL"], name)
        cleanup.callback(lambda: [reader.stop(command) for command in list(reader.processes)])
        cleanup.callback(lambda: print(reader.terminals()))

        reader.follow(*readme_blocks("Install"))
        # An earlier Ctrl-C could reach a process that still ignores it.
        until(lambda: "started observe" in reader.terminals(), "it has started", within_s=WAIT_S)
        with signed_in(reader, chromium, "/concord/", indicator="Polling") as page:
            expect(page.locator("h1")).to_have_text("No problem is known", timeout=WAIT_S * 1000)
        check_draws_no_warning(reader)
        check_celery_example(reader)
        check_task_example(reader)
        check_lock_example(reader)
        check_atomic_example(reader)
        check_draws_no_warning(reader)

    assert "Traceback" not in reader.terminals()
    assert reader.warnings() == []


def has_user(database, username):
    return bool(query(database, "SELECT id FROM auth_user WHERE username = %s", username))


def run_until_error(reader, source, error):
    assert error in reader.run(f"{SHELL} 2>&1", stdin=source, status=1)


def roll_back(reader, example):
    """Run an example with an exception at the end of its `with` block."""
    run_until_error(reader, example.text + "    raise ValueError('undo')", "ValueError: undo")


def check_draws_no_warning(reader):
    (reader.folder / "atomic_requests.py").write_text(
        "from mysite.settings import *\nDATABASES['default']['ATOMIC_REQUESTS'] = True\n"
    )
    for settings in ("mysite.settings", "atomic_requests"):
        reader.run(f"python manage.py check --fail-level WARNING --settings {settings}")


def check_celery_example(reader):
    settings, task, example = readme_blocks("Commit a Celery task with your rows")
    with_test_broker = re.sub(r'redis://[^"]+', os.environ["REDIS_URL"], settings.text)
    reader.follow(CodeBlock("python", with_test_broker), task)
    reader.start(CONCORD_RUN)

    roll_back(reader, example)
    reader.follow(example)

    states = "SELECT state FROM concord_celery_message"
    until(lambda: query("shop", states) == ["succeeded"], "one Celery task ran", within_s=WAIT_S)
    assert query("shop", "SELECT name FROM auth_group WHERE name ~ '^Team'") == ["Team ada"]
    assert query("shop", "SELECT count(*) FROM concord_inbox") == [1]  # the record of @once


def check_task_example(reader):
    settings, task, example = readme_blocks("Run tasks without a broker")
    reader.follow(settings, task)
    reader.start(CONCORD_RUN)

    roll_back(reader, example)
    reader.follow(example)

    statuses = "SELECT status FROM concord_task"
    until(lambda: query("shop", statuses) == ["SUCCESSFUL"], "one task ran", within_s=WAIT_S)
    until(lambda: "Welcome, bob!" in reader.terminals(), "its output is shown")
    assert has_user("shop", "bob")


OTHER_THREAD = """
from concurrent.futures import ThreadPoolExecutor

def in_other_thread(function, *args, **kwargs):
    with ThreadPoolExecutor() as pool:
        return pool.submit(function, *args, **kwargs).result()

def probe():
    print("busy" if in_other_thread(lock("signups").acquire, wait=0) is None else "free")

def take_away():
    in_other_thread(lock.force_release, "signups", actor="operator", reason="a stuck holder")
"""


def check_lock_example(reader):
    (example,) = readme_blocks("Take a lock")
    source = OTHER_THREAD + example.text

    run_until_error(reader, source + "    take_away()", "CommitRefused")
    assert not has_user("shop", "cleo")

    assert reader.run(SHELL, stdin=source + "    probe()\nprobe()").endswith("busy\nfree\n")
    assert has_user("shop", "cleo")


def check_atomic_example(reader):
    # The test server already has the server setting.
    _server_setting, settings, migration, example = readme_blocks("Commit to several databases")
    reader.follow(settings, migration)
    reader.start(CONCORD_RUN)

    roll_back(reader, example)
    assert not any(has_user(database, "dan") for database in README_DATABASES)

    reader.follow(example)
    assert all(has_user(database, "dan") for database in README_DATABASES)


OWN_DASHBOARD = {
    "dashboard/__init__.py": "",
    "dashboard/templates/dashboard/base.html": "The project's own dashboard",
    "dashboard/urls.py": (
        "from django.urls import path\n"
        "from django.views.generic import TemplateView\n"
        "app_name = 'dashboard'\n"
        "home = TemplateView.as_view(template_name='dashboard/base.html')\n"
        "urlpatterns = [path('', home, name='home')]\n"
    ),
}


@pytest.mark.soak
def test_tutorial_works_in_a_project_with_its_own_dashboard_app(reader, chromium):
    for path, text in OWN_DASHBOARD.items():
        (reader.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (reader.folder / path).write_text(text)
    reader.append("mysite/settings.py", "INSTALLED_APPS.insert(0, 'dashboard')\n")
    reader.append(
        "mysite/urls.py",
        "from django.urls import include\nurlpatterns += [path('own/', include('dashboard.urls'))]",
    )

    reader.follow(*blocks_of(4))

    with signed_in(reader, chromium) as page:
        place_orders_and_watch_them(reader, page)
        page.goto("/own/")
        expect(page.locator("body")).to_have_text("The project's own dashboard")
    assert "no issues" in reader.run("python manage.py check")


def test_readme_installs_from_a_git_url(installed, tmp_path):
    readme = README.read_text()
    (command,) = re.findall(r"^\$ (pip install .*CONCORD.*)$", readme, re.MULTILINE)
    reader = TutorialReader(tmp_path, installed.environment | {"CONCORD": GIT_URL})
    reader.activation = f". {installed.folder}/venv/bin/activate; "

    reader.follow(CodeBlock("console", f"$ {command} --no-deps --target from-git"))

    for path in ("coordination/apps.py", "concord_dashboard/asgi.py", "dashboard/static/concord"):
        assert (tmp_path / "from-git" / path).exists()

"""Runs the code of one page in this process. Its only argument is a job, as JSON."""

import ast
import copy
import inspect
import json
import os
import sys
from importlib import import_module
from pathlib import Path

import pytest
from asgiref.sync import async_to_sync
from django.apps import apps
from django.core import mail
from django.core.management import call_command
from django.db import connections, migrations
from django.db.migrations.state import ProjectState
from django.test import override_settings
from django.urls import clear_url_caches

from tests.support.docs.blocks import parse_page
from tests.support.docs.reader_project import initial_settings, start_project

#: The page's tests use the page's databases, which already have the tables of its models.
CONFTEST = """
import pytest

@pytest.fixture(scope="session")
def django_db_setup():
    pass
"""


class PageRunner:
    """Runs blocks in the order of the page, and keeps what they define."""

    def __init__(self, path, settings):
        self._path = str(path)
        self._settings = copy.deepcopy(settings)
        self._names = start_project(settings)
        self._models = {}
        self._test_files = []
        mail.outbox = []

    def load_support(self, path):
        """Run a support module, and pass on its names except the imported ones."""
        tree, names = ast.parse(path.read_text()), {"__name__": "shop.models"}
        imported = {
            (alias.asname or alias.name).partition(".")[0]
            for statement in imports_of(tree)
            for alias in statement.names
        }
        for statement in tree.body:
            self._execute(statement, str(path), names)
            self._names |= {name: names[name] for name in names.keys() - imported}

    def run(self, block):
        if block.directive == "not-run":
            for section in block.sections:
                ast.parse(section.padded, self._path)
        elif block.directive == "check-only":
            for section in block.sections:
                self._check_settings(section)
        elif block.directive == "raises":
            self._expect_error(block)
        else:
            self._run_sections(block)

    def run_tests(self):
        """Run the page's tests with pytest, and exit with an error unless all pass."""
        if not self._test_files:
            return
        Path("conftest.py").write_text(CONFTEST)
        Path("pytest.ini").write_text("[pytest]\nasyncio_mode = auto\n")
        plugins = ("pytest_django.plugin", "pytest_asyncio.plugin", "concord_pytest")
        os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        options = ["-q", "--tb=short", "--import-mode=importlib", "--basetemp=tmp"]
        sys.exit(pytest.main([*options, *(f"-p{name}" for name in plugins), "page_tests"]))

    def _run_sections(self, block):
        actions = {
            "settings": self._apply_settings,
            "tests": self._write_tests,
            "migration": self._migrate,
            "code": self._run_code,
        }
        for section in block.sections:
            actions[section.kind](section)

    def _expect_error(self, block):
        try:
            self._run_sections(block)
        except BaseException as error:
            if block.value not in (each.__name__ for each in type(error).__mro__):
                raise
        else:
            raise AssertionError(f"{self._path}:{block.line}: {block.value} was not raised")

    def _run_code(self, section):
        self._names["__name__"] = import_module(f"shop.{section.name or 'views'}").__name__
        for statement in ast.parse(section.padded, self._path).body:
            self._execute(statement, self._path, self._names)
        # Django caches `urlpatterns`.
        clear_url_caches()

    def _execute(self, statement, path, names):
        if isinstance(statement, ast.ClassDef):
            self._drop_model(statement.name.lower())
        module = ast.Module([statement], type_ignores=[])
        code = compile(module, path, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        result = eval(code, names)  # noqa: S307 - the code is the project's own documentation
        if inspect.iscoroutine(result):
            async_to_sync(awaited)(result)
        self._create_tables()

    def _create_tables(self):
        for model in apps.get_app_config("shop").get_models():
            options = model._meta
            if options.model_name in self._models or options.proxy or not options.managed:
                continue
            self._models[options.model_name] = model
            for connection in connections.all():
                with connection.schema_editor() as editor:
                    editor.create_model(model)

    def _drop_model(self, name):
        if model := self._models.pop(name, None):
            for connection in connections.all():
                with connection.schema_editor() as editor:
                    editor.delete_model(model)
            del apps.all_models["shop"][name]
            apps.clear_cache()

    def _evaluate_settings(self, section):
        """Return the settings that a section changes."""
        assert section.kind == "settings", f"{self._path}:{section.line}: add `# settings.py`"
        names = copy.deepcopy(self._settings) | {"os": os, "SECRET": "s" * 40}
        exec(compile(section.padded, self._path, "exec"), names)  # noqa: S102
        changed = {
            name: expand_ellipsis(value, self._settings.get(name, []))
            for name, value in names.items()
            if name.isupper() and name not in ("DATABASES", "SECRET")
            if name not in self._settings or value != self._settings[name]
        }
        if "INSTALLED_APPS" in changed:
            changed["INSTALLED_APPS"] = list(dict.fromkeys(changed["INSTALLED_APPS"]))
        return changed

    def _check_settings(self, section):
        with override_settings(**self._evaluate_settings(section)):
            self._check(section)

    def _apply_settings(self, section):
        changed, models = self._evaluate_settings(section), set(apps.get_models())
        self._settings |= copy.deepcopy(changed)
        override_settings(**changed).enable()
        self._check(section)
        if set(apps.get_models()) - models:
            call_command("migrate", verbosity=0)

    def _check(self, section):
        print(f"checking the settings at {self._path}:{section.line}", flush=True)
        call_command("check")

    def _migrate(self, section):
        self._run_code(section)
        migration = migrations.Migration(section.name, "shop")
        defined = self._names.pop("Migration", None)
        migration.operations = defined.operations if defined else self._names.pop("operations")
        with connections["default"].schema_editor(atomic=getattr(defined, "atomic", True)) as each:
            migration.apply(ProjectState.from_apps(apps), each)

    def _write_tests(self, section):
        # Later sections rely on these imports, as they do on those of any other block.
        for statement in imports_of(ast.parse(section.padded, self._path)):
            self._execute(statement, self._path, self._names)
        name = "conftest" if section.name == "conftest" else f"test_line_{section.line}"
        file = Path("page_tests", f"{name}.py")
        file.parent.mkdir(exist_ok=True)
        with file.open("a") as opened:
            opened.write(f"from shop.views import *{section.padded}")
        self._test_files.append(file)


async def awaited(coroutine):
    await coroutine


def imports_of(tree):
    return [each for each in tree.body if isinstance(each, ast.Import | ast.ImportFrom)]


def expand_ellipsis(value, previous):
    """Replace `...` in a list with the setting's previous items."""
    if not isinstance(value, list):
        return value
    return [item for each in value for item in (previous if each is ... else [each])]


def main(job):
    path = Path(job["page"])
    runner = PageRunner(path, initial_settings(job["databases"], job["addresses"]["redis"]))
    if job["support"]:
        runner.load_support(Path(job["support"]))
    for block in parse_page(path.read_text()).blocks:
        runner.run(block.with_addresses(job["addresses"]))
    runner.run_tests()


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))

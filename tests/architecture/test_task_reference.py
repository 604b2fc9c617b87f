"""The task reference lists exactly the Celery tasks, parameters and result keys of the code."""

import ast
import inspect
import re
import sys
from dataclasses import fields
from pathlib import Path

import pytest
from celery import current_app

import coordination.tasks  # noqa: F401  registers the tasks
from coordination.exceptions import CoordinationError
from coordination.locks import task_handlers as lock_handlers
from coordination.queues.client.message import Message
from coordination.transactions.client.options import OPTION_NAMES

PAGE = (Path(__file__).resolve().parents[2] / "docs/reference/tasks.md").read_text()
SECTIONS = dict(
    re.findall(r"^### (coordination\.\S+)\n(.*?)(?=^##)", PAGE, re.MULTILINE | re.DOTALL)
)
#: What the tasks with `**options` accept there.
OPTIONS = {
    "coordination.lock.acquire": lock_handlers.OPTIONS,
    "coordination.lock.run_locked": lock_handlers.OPTIONS,
    "coordination.queue.publish": [field.name for field in fields(Message)],
    "coordination.transaction.begin": OPTION_NAMES - {"wait"},
}


def first_column(text, header):
    """Return the names in the first column of the table with this header."""
    table = re.search(rf"^\| {header} \|.*\n((?:\|.*\n)+)", text, re.MULTILINE)
    cells = [row.split("|")[1] for row in table[1].splitlines()] if table else []
    return set(re.findall(r"`(\S+?)`", " ".join(cells)))


def listed_names(text, label):
    """Return the names in the list items that start with this label."""
    items = re.findall(rf"^- (?:{label})\b.*", text, re.MULTILINE)
    return set(re.findall(r"`(\S+?)`", " ".join(items)))


def handler(name):
    """Return the function that `json_task` made into this task."""
    return current_app.tasks[name].handler


def returned_keys(function):
    """Return the keys of the dicts that a function returns, or the helpers in its module."""
    module, keys = sys.modules[function.__module__], set()
    for node in ast.walk(ast.parse(inspect.getsource(function))):
        if isinstance(node, ast.Return):
            dicts = [each for each in ast.walk(node) if isinstance(each, ast.Dict)]
            keys |= {key.value for each in dicts for key in each.keys if key}
        elif isinstance(node, ast.Call):
            helper = getattr(module, ast.unparse(node.func), None)
            if inspect.isfunction(helper) and helper.__module__ == module.__name__:
                keys |= returned_keys(helper)
    return keys


def test_every_task_is_listed():
    registered = {name for name in current_app.tasks if name.startswith("coordination.")}

    assert set(SECTIONS) | first_column(PAGE, "call") == registered


@pytest.mark.parametrize("name", SECTIONS)
def test_parameters_are_listed(name):
    parameters = inspect.signature(handler(name)).parameters
    named = {each.name for each in parameters.values() if each.kind is not each.VAR_KEYWORD}
    options = OPTIONS[name] if "options" in parameters else ()

    assert listed_names(SECTIONS[name], "Required|Optional") == {*named, *options}


@pytest.mark.parametrize("name", SECTIONS)
def test_result_keys_are_listed(name):
    assert listed_names(SECTIONS[name], "Result") == returned_keys(handler(name))


def test_error_codes_exist():
    lists = re.findall(r"the error ((?:`\w+`(?:, | or )?)+)", PAGE)
    listed = first_column(PAGE, "error") | set(re.findall(r"`(\w+)`", " ".join(lists)))

    assert {"stale_receipt", "outcome_unknown"} <= listed
    assert listed <= {error.code for error in CoordinationError.__subclasses__()}

"""Only the module of patches for a library changes that library's functions and private state.

The check reads syntax and knows no types. It finds a change to an imported object, a function that
is assigned to another object, and a change to a private attribute that Concord does not define.
Setting a data field, such as a response's `status_code`, is no patch.
"""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("concord_dashboard", "coordination", "dashboard")
PATCH_MODULES = {
    "coordination/connections/asgiref_patches.py",
    "coordination/connections/celery/patches.py",
    "coordination/connections/channels_patches.py",
    "coordination/connections/django_db/patches.py",
    "coordination/connections/isolation_patches.py",
    "coordination/connections/psycopg_patches.py",
    "coordination/connections/rabbitmq/amqp_patches.py",
    "coordination/connections/redis/redis_py_patches.py",
    "coordination/connections/zookeeper/kazoo_patches.py",
    "coordination/runtime/patches/logging_patches.py",
    "coordination/runtime/patches/python_patches.py",
    "coordination/runtime/patches/sentry_patches.py",
    "coordination/versions/rest_framework_patches.py",
}
NOT_PATCHES = {
    # Documented ways to configure a process
    "os.environ",
    "settings.*",
    "settings.CACHES[alias]",
    "sys.argv",
    "sys.orig_argv",
    "sys.path",
    # Concord's own objects
    "attempt.may_repeat",
    "channel.on_closed",
    "channel.on_delivery",
    "context._read_result",
    "copy._non_atomic_requests",
    "in_block._non_atomic_requests",
    "vars(column)",
}
MUTATORS = {"add", "append", "clear", "extend", "insert", "pop", "remove", "setdefault", "update"}
OWN_ATTRIBUTE = re.compile(r"self\.(_\w+)(?:,.*|: .*)? = |^    (_\w+)(?::| =) ", re.MULTILINE)


def changes(node):
    """Yield each expression that `node` changes, with the new value if there is one."""
    match node:
        case ast.Assign(targets=[ast.Tuple(elts=targets)], value=ast.Tuple(elts=values)):
            yield from zip(targets, values, strict=False)
        case ast.Assign(targets=targets) | ast.Delete(targets=targets):
            for target in targets:
                yield target, getattr(node, "value", None)
        case ast.AugAssign() | ast.AnnAssign():
            yield node.target, node.value
        case ast.Call(func=ast.Name(id="setattr" | "delattr"), args=[owner, name, *_]):
            attribute = name.value if isinstance(name, ast.Constant) else "*"
            yield ast.Attribute(owner, attribute), node.args[-1]
        case ast.Call(func=ast.Attribute(attr="setLogRecordFactory" | "setLoggerClass")):
            yield node.func, None
        case ast.Call(func=ast.Attribute(value=container, attr=method)) if method in MUTATORS:
            yield container, None


def library_names(nodes):
    names = set()
    for node in nodes:
        if isinstance(node, ast.Import | ast.ImportFrom) and not getattr(node, "level", 0):
            for alias in node.names:
                if not getattr(node, "module", alias.name).startswith(PACKAGES):
                    names.add(alias.asname or alias.name.partition(".")[0])
    return names


def is_function(value, function_names):
    match value:
        case ast.Lambda() | ast.Call(func=ast.Name(id="partial" | "MethodType")):
            return True
        case ast.Name(id=name):
            return name in function_names
    return False


def find_patches(source, own_attributes=()):
    nodes = list(ast.walk(ast.parse(source)))
    libraries = library_names(nodes)
    functions = set(re.findall(r"def (\w+)\((?!\s*self\b)", source))
    functions.update(re.findall(r"(\w+) = partial\(", source))
    for node in nodes:
        for target, value in changes(node):
            if not isinstance(target, ast.Attribute | ast.Subscript):
                continue
            is_item = isinstance(target, ast.Subscript)
            path = ast.unparse(target.value if is_item else target)
            owner, _, name = path.rpartition(".")
            if owner in ("self", "cls") or path in NOT_PATCHES:
                continue
            sets_attribute = not is_item or path.startswith("vars(") or name == "__dict__"
            is_private = owner and re.fullmatch(r"_[a-zA-Z]\w*", name)
            is_imported = path.partition(".")[0] in libraries and "(" not in path
            if (
                is_imported
                or (is_private and name not in own_attributes)
                or (sets_attribute and is_function(value, functions))
            ):
                yield f"{node.lineno}: {path}"


@pytest.mark.cases(quick=0)
def test_libraries_are_patched_only_in_their_patch_modules():
    sources = {
        path.relative_to(ROOT).as_posix(): path.read_text()
        for package in PACKAGES
        for path in (ROOT / package).rglob("*.py")
    }
    own_attributes = {"".join(names) for names in OWN_ATTRIBUTE.findall("".join(sources.values()))}

    found = [
        f"{path}:{patch}"
        for path in sorted(sources.keys() - PATCH_MODULES)
        for patch in find_patches(sources[path], own_attributes)
    ]

    assert sources.keys() >= PATCH_MODULES
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "source",
    [
        "from psycopg import waiting; waiting.wait = other",
        "from kazoo import exceptions as errors; errors.EXCEPTIONS.setdefault(1, other)",
        "import logging; logging.setLogRecordFactory(other)",
        "wait = partial(other); raw.wait = wait",
        "vars(raw)['wait'] = lambda: None",
        "def method(): pass\nsetattr(app, name, method)",
        "self.old, connection._invoke = connection._invoke, other",
        "response._resource_closers.append(other)",
    ],
)
def test_patch_is_detected(source):
    assert list(find_patches(source))

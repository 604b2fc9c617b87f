"""Each failpoint has a test that arms it.

A test arms a failpoint if the code that it uses has the name as a string, and either writes an
`.arm` file or replaces `hit`. Comments, docstrings and assertions do not count. Nor does a grid
that discovers its failpoints, because it would not notice that one is no longer reached.
"""

import ast
import re
from collections import defaultdict
from itertools import product
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("concord_dashboard", "concord_pytest", "config", "coordination", "dashboard")
MODULE = "coordination.failpoints"


def imports_of(tree):
    """Return the dotted path of each imported name."""
    paths = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            paths |= {each.asname or each.name: f"{node.module}.{each.name}" for each in node.names}
        elif isinstance(node, ast.Import):
            paths |= {each.asname: each.name for each in node.names if each.asname}
    return paths


def dotted_path(node, imports):
    first, dot, rest = ast.unparse(node).partition(".")
    return imports.get(first, first) + dot + rest


def failpoints_in(sources):
    """Return the names that are given to `hit`, directly or through an attribute."""
    arguments, assigned = [], defaultdict(list)
    for tree in (ast.parse(source) for source in sources if "failpoint" in source):
        imports = imports_of(tree)
        for node in ast.walk(tree):
            match node:
                case ast.Call() if dotted_path(node.func, imports) == f"{MODULE}.hit":
                    arguments += [*node.args, *(each.value for each in node.keywords)]
                case (
                    ast.keyword(arg=name, value=value)
                    | ast.Assign(
                        targets=[ast.Name(id=name) | ast.Attribute(attr=name)], value=value
                    )
                    | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value)
                ):
                    assigned[name].append(value)
    names = set()
    for argument in arguments:
        attribute = getattr(argument, "attr", "")
        values = assigned[attribute] if attribute.endswith("failpoint") else []
        for value in values or [argument]:
            assert isinstance(value, ast.Constant), (
                f"Cannot tell the name in hit({ast.unparse(argument)}). Pass a string, or an "
                "attribute whose name ends in `failpoint` and whose values are strings."
            )
            names.add(value.value)
    return names


def executed(node):
    """Yield a node and its descendants, without docstrings and assertions' expected values."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    if isinstance(node, ast.Assert):
        for call in (each for each in ast.walk(node.test) if isinstance(each, ast.Call)):
            yield from executed(call)
        return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from executed(child)


class Suite:
    """Follows a test through the constants, functions, classes and fixtures that it uses."""

    def __init__(self, root):
        self._root = root
        self._modules = {}

    def armed_in(self, module, names):
        """Return those of the names that a test of this module arms."""
        definitions, _ = self._read(module)
        armed = set()
        for test in (name for name in definitions if name.startswith(("test_", "Test"))):
            nodes = list(self._used_by(f"{module}.{test}", seen=set()))
            strings = {node.value for node in nodes if is_string(node)}
            if any(each.endswith(".arm") for each in strings) or any(map(replaces_hit, nodes)):
                spelled = strings | filled_templates(nodes, strings, names)
                armed |= names & {each.removesuffix(".arm") for each in spelled}
        return armed

    def _used_by(self, path, seen):
        if path in seen or not path.startswith("tests."):
            return
        seen.add(path)
        module, _, name = path.rpartition(".")
        definitions, imports = self._read(module)
        if name in imports:
            yield from self._used_by(imports[name], seen)
        elif name not in definitions and module.rpartition(".")[2].startswith("test_"):
            for depth in range(2, module.count(".") + 1):  # it may be a registered fixture
                folder = ".".join(module.split(".")[:depth])
                yield from self._used_by(f"{folder}.conftest.{name}", seen)
        for node in (node for each in definitions.get(name, ()) for node in executed(each)):
            yield node
            match node:
                case ast.Name(id=used) | ast.arg(arg=used):
                    yield from self._used_by(f"{module}.{used}", seen)
                case ast.Attribute(value=ast.Name()):
                    yield from self._used_by(dotted_path(node, imports), seen)

    def _read(self, module):
        if module not in self._modules:
            path = self._root / f"{module.replace('.', '/')}.py"
            tree = ast.parse(path.read_text() if path.exists() else "")
            definitions = defaultdict(list)
            for node in tree.body:
                match node:
                    case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                        definitions[node.name].append(node)
                    case ast.Assign(targets=[target, *_]) | ast.AnnAssign(target=target):
                        for each in getattr(target, "elts", [target]):
                            definitions[ast.unparse(each)].append(node)
            self._modules[module] = definitions, imports_of(tree)
        return self._modules[module]


def is_string(node):
    return isinstance(node, ast.Constant) and isinstance(node.value, str)


def replaces_hit(node):
    if isinstance(node, ast.Attribute):
        return node.attr == "hit" and isinstance(node.ctx, ast.Store)
    if isinstance(node, ast.Call) and ast.unparse(node.func).endswith("setattr"):
        return any(is_string(each) and re.search(r"(^|\.)hit$", each.value) for each in node.args)
    return False


def filled_templates(nodes, strings, names):
    """Return what the f-strings that begin like a failpoint give with the test's other strings."""
    parts = [each for each in strings if any(each in name for name in names)]
    filled = set()
    for node in nodes:
        first = node.values[0] if isinstance(node, ast.JoinedStr) and node.values else None
        if is_string(first) and any(name.startswith(first.value) for name in names):
            choices = [[each.value] if is_string(each) else parts for each in node.values]
            filled |= set(map("".join, product(*choices)))
    return filled


def test_every_failpoint_is_armed_by_a_test():
    sources = (path.read_text() for each in PACKAGES for path in (ROOT / each).rglob("*.py"))
    unarmed, suite = failpoints_in(sources), Suite(ROOT)
    assert {"tx.decide.before", "lock-audit.commit.before", "import.commit.after"} <= unarmed

    for path in sorted((ROOT / "tests").rglob("test_*.py")):
        source = path.read_text()
        # Parsing only these modules saves seconds.
        if path != Path(__file__) and any(name.rpartition(".")[0] in source for name in unarmed):
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            unarmed -= suite.armed_in(module, unarmed)

    assert not unarmed, f"Write a test that names and arms each of {sorted(unarmed)}."


def test_names_are_found_however_hit_is_imported():
    sources = [
        "from coordination.failpoints import hit as mark\nmark('a'); limit.hit('other')",
        "from coordination import failpoints\nfailpoints.hit(name='b')",
        "import coordination.failpoints\ncoordination.failpoints.hit(self.spec.failpoint)",
        "Spec(failpoint='c')\nclass Importer:\n    failpoint = 'd'",
    ]

    assert failpoints_in(sources) == {"a", "b", "c", "d"}


@pytest.mark.parametrize("argument", ["name", "f'tx.{step}'", "self.name", "self.failpoint"])
def test_name_that_cannot_be_read_is_rejected(argument):
    with pytest.raises(AssertionError, match="Cannot tell"):
        failpoints_in([f"from {MODULE} import hit\nhit({argument})"])


@pytest.mark.parametrize(
    ("body", "is_armed"),
    [
        ("kill('tx.vote')", True),
        ("kill(POINT)", True),
        ("assert kill('tx.vote') == 9", True),
        ("for step in ['vote']: kill(f'tx.{step}')", True),
        ("patch.setattr(module, 'hit', lambda name: name == 'tx.vote' and crash())", True),
        ("for step in ['ack']: kill(f'tx.{step}')", False),
        ("kill('tx.ack')  # tx.vote", False),
        ("'tx.vote'; kill('tx.ack')", False),
        ("kill('tx.ack'); assert 'tx.vote' in reached", False),
        ("print(POINT)", False),
    ],
)
def test_mention_alone_arms_nothing(tmp_path, body, is_armed):
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/kills.py").write_text("def kill(name): write(f'{name}.arm')")
    (tmp_path / "tests/test_it.py").write_text(
        f"from tests.kills import kill\nPOINT = 'tx.vote'\ndef test_it():\n    {body}"
    )

    assert bool(Suite(tmp_path).armed_in("tests.test_it", {"tx.vote"})) == is_armed

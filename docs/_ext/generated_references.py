"""Sphinx directives that generate the references of the API and the commands from the code."""

import argparse
import dataclasses
import enum
import inspect
import re
from collections.abc import Iterator
from importlib import import_module

from docutils import nodes
from sphinx.application import Sphinx
from sphinx.util.docutils import SphinxDirective

import coordination
from coordination.management.commands.concord import subcommand_modules

#: Members without an underscore that only Concord or Django calls, and their former names.
INTERNAL_MEMBERS = """
    Entry after_decision apply_async apply_entry away beat bind_tiers check database_backwards
    database_forwards describe enlisted extend_for_reentry extended fast_path_copies from_db
    get_fieldsets get_or_set_steps given given_back gone hear heartbeat ignores_outages in_thread
    joined lose made_of mark_lost mark_removed may_be_renewed merge_inplace migration_name_fragment
    name_of notify_watchers outage_errors outlast read_confirmation readable reading
    references_model reset_after_fork stand_on start_afresh state_forwards steps_to tell tick
    schedule_changed tiers_class trusted_until update_lease
""".split()  # noqa: SIM905
#: Callers construct these and dataclasses. They get other classes from a function or from Django.
CONSTRUCTED = {"CoordinationError", "FenceTrigger", "Membership", "Message", "SessionTicket"}


class PublicNames(SphinxDirective):
    """Document the given names of a module, or all of its `__all__`. Use it in `eval-rst`."""

    required_arguments = 1
    optional_arguments = 100

    def run(self) -> list[nodes.Node]:
        path, *names = self.arguments
        module = import_module(path)
        names = names or getattr(module, "__all__", None) or defined_classes(path)
        values = {name: getattr(module, name) for name in names}
        # Functions come first, because callers get most classes from them.
        ordered = sorted(values, key=lambda name: inspect.isclass(values[name]))
        lines = [line for name in ordered for line in autodoc_lines(path, name, values[name])]
        return self.parse_text_to_nodes("\n".join(lines))


def defined_classes(path: str) -> list[str]:
    members = vars(import_module(path)).items()
    return [
        name
        for name, value in members
        if inspect.isclass(value) and value.__module__ == path and not name.startswith("_")
    ]


def autodoc_lines(path: str, name: str, value: object) -> Iterator[str]:
    """Yield the reStructuredText that documents one name under its shortest import path."""
    if getattr(coordination, name, None) is value:
        path = "coordination"
    if not inspect.isclass(value) and not callable(value):
        yield f".. autodata:: {path}.{name}\n   :no-value:"
    elif getattr(value, "__name__", name) != name:
        yield f".. py:data:: {name}\n   :module: {path}\n\n   Another name for `{value.__name__}`."
    elif inspect.isclass(value):
        yield from class_lines(f"{path}.{name}", value)
    else:
        yield f".. autofunction:: {path}.{name}"
        if is_function_object(value):
            methods = [each for each in vars(type(value)) if not each.startswith("_")]
            yield from (f".. automethod:: {path}::{name}.{each}" for each in methods)
    yield ""


def class_lines(name: str, cls: type) -> Iterator[str]:
    """Yield a class with Concord's own members, but not those of Django's or Python's bases."""
    foreign = [base for base in cls.__mro__ if not base.__module__.startswith("coordination")]
    yield f".. auto{'exception' if issubclass(cls, Exception) else 'class'}:: {name}"
    yield "   :members:"
    yield f"   :inherited-members: {', '.join(base.__name__ for base in foreign)}"
    yield f"   :exclude-members: {', '.join(INTERNAL_MEMBERS)}"
    if issubclass(cls, Exception):
        yield "   :show-inheritance:"
    if issubclass(cls, enum.Enum):
        yield "   :undoc-members:"


def is_function_object(value: object) -> bool:
    """Return whether the value is like `lock`: an instance that is called, and also has methods."""
    return callable(value) and type(value).__module__.startswith("coordination.")


def use_docstring_of_call(
    app: Sphinx, what: str, name: str, value: object, options: object, lines: list[str]
) -> None:
    if what == "function" and is_function_object(value):
        lines[:] = [*(inspect.getdoc(type(value).__call__) or "").splitlines(), ""]


def simplify_signature(
    app: Sphinx, what: str, name: str, value: object, options: object, arguments: str, returns: str
) -> tuple[str, str] | None:
    """Leave out constructors that callers do not use, and the catch-all for misspelled options."""
    if not arguments:
        return None
    constructed = name.rpartition(".")[2] in CONSTRUCTED or dataclasses.is_dataclass(value)
    if what in ("class", "exception") and not constructed:
        return "", ""
    arguments = re.sub(r"<object object[^>]*>|\b_DEFAULT\b", "DEFAULT", arguments)
    return re.sub(r", \*\*\w+: [~\w.]*Never", "", arguments), returns


class CommandOptions(SphinxDirective):
    """Show the summary, usage and arguments of one `concord` subcommand. Use it in Markdown."""

    required_arguments = 1

    def run(self) -> list[nodes.Node]:
        name = self.arguments[0]
        module = subcommand_modules()[name]
        parser = argparse.ArgumentParser(
            prog=f"manage.py concord {name}",
            add_help=False,
            formatter_class=lambda prog: argparse.HelpFormatter(prog, width=96),
        )
        module.add_arguments(parser)
        summary = (inspect.getdoc(module) or "").partition("\n")[0]
        usage = parser.format_usage().removeprefix("usage: ").replace("\n       ", "\n")
        rows = [option_row(each) for each in parser._actions if each.help != argparse.SUPPRESS]
        table = ["| argument | meaning |", "| --- | --- |", *rows] if rows else []
        lines = [summary, "", f"```text\n{usage}```", *table, "", parser.epilog or ""]
        return self.parse_text_to_nodes("\n".join(lines))


def option_row(action: argparse.Action) -> str:
    value = action.metavar or action.dest.upper()
    suffix = "" if action.nargs == 0 else f" {value}"
    spellings = [f"`{option}{suffix}`" for option in action.option_strings]
    meaning = re.sub(r"(?<![`\w-])--[\w-]+", r"`\g<0>`", (action.help or "") % vars(action))
    if action.choices:
        meaning += f" One of {', '.join(f'`{choice}`' for choice in action.choices)}."
    return f"| {', '.join(spellings) or f'`{action.metavar or action.dest}`'} | {meaning} |"


def setup(app: Sphinx) -> dict[str, bool]:
    app.add_directive("public-names", PublicNames)
    app.add_directive("command-options", CommandOptions)
    # Napoleon, at the default priority of 500, must see the replaced docstring.
    app.connect("autodoc-process-docstring", use_docstring_of_call, priority=400)
    app.connect("autodoc-process-signature", simplify_signature)
    return {"parallel_read_safe": True}

"""Renders a `concord` subcommand from its argparse definitions."""

import argparse
import inspect

from coordination.management.subcommands import load_subcommand
from docs.generator.markdown import code_list, inline


class CommandReference:
    """Renders the commands of one page in order, and describes each shared option only once."""

    def __init__(self) -> None:
        self._described_in: dict[str, str] = {}

    def render(self, name: str) -> str:
        module = load_subcommand(name)
        parser = argparse.ArgumentParser(add_help=False)
        module.add_arguments(parser)
        items = []
        shared = []
        for action in parser._actions:
            if action.help == argparse.SUPPRESS:
                continue
            item = f"- {code_list(_spellings(action))}: {_meaning(action)}"
            described_in = self._described_in.setdefault(item, name)
            if described_in == name or not action.option_strings:
                items.append(item)
            else:
                shared.append(f"[`{action.option_strings[0]}`](#{described_in})")

        blocks = [f"### {name}", inline(inspect.getdoc(module).partition("\n")[0])]
        if items:
            blocks.append("\n".join(items))
        if shared:
            blocks.append(f"It also takes {', '.join(shared)}.")
        for group in parser._mutually_exclusive_groups:
            options = [action.option_strings[0] for action in group._group_actions]
            blocks.append(f"Pass at most one of {code_list(options)}.")
        if parser.epilog:
            blocks.append(inline(parser.epilog))
        return "\n\n".join(blocks)


def _spellings(action: argparse.Action) -> list[str]:
    # argparse's own usage text differs between versions of Python.
    patterns = {0: "", "?": "[{}]", "*": "[{} ...]", "+": "{} ..."}
    metavar = " ".join(action.metavar) if isinstance(action.metavar, tuple) else action.metavar
    value = patterns.get(action.nargs, "{}").format(metavar or action.dest.upper())
    return [f"{option} {value}".strip() for option in action.option_strings] or [value]


def _meaning(action: argparse.Action) -> str:
    meaning = inline((action.help or "") % vars(action))
    if action.choices:
        meaning += f" One of {code_list(list(action.choices))}."
    if action.option_strings and action.required:
        meaning += " Required."
    return meaning

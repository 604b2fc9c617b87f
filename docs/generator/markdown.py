"""Converts docstrings and help texts to Markdown."""

import re
import textwrap

SECTION = re.compile(r"(Args|Attributes|Raises):\n(.*)", re.DOTALL)
UNMARKED_CODE = re.compile(
    r"""
    [A-Z_]+(\["\w+"\])+       # a setting
    | (?<![\w-])--[\w-]+      # a command's option
    | ["']\S*[<*]\S*["']      # a quoted pattern
    """,
    re.VERBOSE,
)


def inline(text: str) -> str:
    """Join a paragraph's lines, and mark as code what Markdown would otherwise interpret."""
    parts = " ".join(text.replace("``", "`").split()).split("`")
    parts[::2] = [UNMARKED_CODE.sub(r"`\g<0>`", prose) for prose in parts[::2]]
    return "`".join(parts)


def from_docstring(docstring: str) -> str:
    # A blank line between two indented lines is inside a code example.
    blocks = re.findall(r"^ +\S.*(?:\n+ +\S.*)*|^\S.*(?:\n.+)*", docstring, re.MULTILINE)
    return "\n\n".join(_block(block) for block in blocks)


def _block(text: str) -> str:
    section = SECTION.fullmatch(text)
    if section:
        prefix = "Raises " if section[1] == "Raises" else ""
        entries = re.split(r"\n(?=\S)", textwrap.dedent(section[2]))
        pairs = [entry.split(":", 1) for entry in entries]
        return "\n".join(f"- {prefix}`{name}`: {inline(meaning)}" for name, meaning in pairs)
    if text.startswith(" "):
        return f"```text\n{textwrap.dedent(text)}\n```"
    if text.startswith("- "):
        return "\n".join(inline(item) for item in re.split(r"\n(?=- )", text))
    return inline(re.sub("::$", ":", text))


def list_item(text: str) -> str:
    return "- " + textwrap.indent(text, "  ").strip()


def code_list(names: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)

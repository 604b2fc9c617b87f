"""Finds the Python code of a Markdown page. `tests/docs/README.md` describes the conventions."""

import re
import textwrap
from dataclasses import dataclass, replace

from markdown_it import MarkdownIt

COMMENT = re.compile(r"\s*<!--\s*([a-z-]+)(:|\n|\s*(?=-->))(.*?)-->\s*", re.DOTALL)
FILE_COMMENT = re.compile(r"# ([\w/]+\.py)\b.*")
#: The directives that apply to the next block, and whether each needs a value.
BLOCK_DIRECTIVES = {"check-only": False, "raises": True, "not-run": True}
ADDRESSES = {
    "redis": re.compile(r"\b(?:redis|valkey)://[^/\"'\s]*"),
    "rabbitmq": re.compile(r"\b(?:py)?amqp://[^\"'\s]*"),
    "zookeeper": re.compile(r"[\w.-]+:2181(?:, ?[\w.-]+:2181)*"),
}


@dataclass(frozen=True)
class Section:
    """The part of a code block that belongs to one file of the reader's project."""

    line: int
    source: str
    file: str = ""

    @property
    def name(self):
        return self.file.rpartition("/")[2].removesuffix(".py")

    @property
    def kind(self):
        if self.name == "settings":
            return "settings"
        if self.name in ("tests", "conftest") or self.name.startswith("test_"):
            return "tests"
        return "migration" if "migrations/" in self.file else "code"

    @property
    def padded(self):
        """The source at its position in the page, so that tracebacks show the page's lines."""
        return "\n" * (self.line - 1) + self.source


@dataclass(frozen=True)
class Block:
    line: int
    source: str
    directive: str = ""
    value: str = ""

    @property
    def sections(self):
        found = [Section(self.line, "")]
        for number, text in enumerate(self.source.splitlines(), self.line):
            if named := FILE_COMMENT.fullmatch(text):
                found.append(Section(number, "", named[1]))
            found[-1] = replace(found[-1], source=f"{found[-1].source}{text}\n")
        return [section for section in found if section.source.strip()]

    def with_addresses(self, addresses):
        """Return the block with the test servers in place of the servers that it names."""
        source = self.source
        for server, address in addresses.items():
            source = ADDRESSES[server].sub(address, source)
        return replace(self, source=source)


@dataclass(frozen=True)
class Page:
    blocks: list[Block]
    databases: list[str]

    def needs(self, server):
        """Return whether a block that may connect names this server."""
        running = [block for block in self.blocks if block.directive in ("", "raises")]
        return any(ADDRESSES[server].search(block.source) for block in running)


def parse_page(text):
    """Return a page's visible and hidden blocks. A misplaced directive raises ValueError."""
    blocks, databases, pending = [], ["default"], ()
    for token in MarkdownIt().parse(text):
        line = token.map[0] + 1 if token.map else 0
        comment = COMMENT.fullmatch(token.content) if token.type == "html_block" else None
        name, value = (comment[1], comment[3].strip()) if comment else ("", "")
        if token.type == "fence" and token.info.strip() in ("python", "py", "python3"):
            blocks.append(Block(line + 1, token.content, *pending))
            pending = ()
        elif name == "hidden":
            source = value if comment[2] == ":" else textwrap.dedent(comment[3])
            blocks.append(Block(line + (comment[2] == "\n"), source, *pending))
            pending = ()
        elif pending:
            raise ValueError(f"line {line}: {pending[0]} must be followed by a Python block")
        elif name == "databases":
            databases += value.split()
        elif name in BLOCK_DIRECTIVES:
            if BLOCK_DIRECTIVES[name] and not value:
                raise ValueError(f"line {line}: write <!-- {name}: ... --> with a value")
            pending = (name, value)
        elif "<!--" in token.content and token.type == "html_block":
            raise ValueError(f"line {line}: unknown directive {token.content.strip()!r}")
    if pending:
        raise ValueError(f"end of page: {pending[0]} must be followed by a Python block")
    return Page(blocks, databases)

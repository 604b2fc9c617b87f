"""`make translations`: update the message catalogs from the source, and compile them.

Django's `makemessages` does not find calls inside JavaScript's nested template literals, and it
needs GNU gettext. This module uses Babel instead.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path
from typing import Final

from babel.messages import Catalog, mofile, pofile
from babel.messages.extract import DEFAULT_KEYWORDS, extract
from django.utils.translation.template import templatize

ROOT: Final = Path(__file__).resolve().parents[1]
_KEYWORDS: Final = dict(DEFAULT_KEYWORDS) | {
    f"{name}_lazy": DEFAULT_KEYWORDS[name]
    for name in ("gettext", "ngettext", "pgettext", "npgettext")
}
_STRING: Final = r'"(?:[^"\\\n]|\\.)*"'
_SCRIPT_CALL: Final = re.compile(
    rf"(?<![\w.$])(?<!function )(t|tn|tp)\(\s*(?:({_STRING})(?:\s*,\s*({_STRING}))?\s*[,)])?"
)

SourceMessage = tuple[str | None, str | tuple[str, ...]]
"""A message's context, and its text or its singular and plural."""


@dataclass(frozen=True, slots=True)
class Domain:
    """A gettext domain of one app, and the files whose messages belong to it."""

    app: str
    name: str
    patterns: tuple[str, ...]

    def catalog_paths(self) -> list[Path]:
        """Return the `.po` file of each language that has a folder."""
        folders = sorted((ROOT / self.app / "locale").glob("*/LC_MESSAGES"))
        return [folder / f"{self.name}.po" for folder in folders]

    def messages(self) -> list[SourceMessage]:
        """Return the messages in the source, in the order of their files."""
        paths = sorted(path for pattern in self.patterns for path in ROOT.glob(pattern))
        return list(dict.fromkeys(message for path in paths for message in messages_in(path)))


DOMAINS: Final = (
    Domain(
        "coordination",
        "django",
        (
            "coordination/**/*.py",
            "coordination/templates/**/*.html",
            "dashboard/**/*.py",
            "templates/**/*.html",
        ),
    ),
    Domain("coordination", "djangojs", ("static/concord/js/**/*.js",)),
    Domain("examples/bank", "django", ("examples/bank/**/*.py", "examples/bank/**/*.html")),
)


def messages_in(path: Path) -> Iterator[SourceMessage]:
    """Yield the translatable messages of a Python module, template or script."""
    source = path.read_text(encoding="utf-8")
    if path.suffix == ".js":
        yield from _script_messages(source, path)
        return
    if path.suffix == ".html":
        # The result keeps the template's indentation, which Python's tokenizer would reject.
        source = "\n".join(line.strip() for line in templatize(source).splitlines())
    elif "gettext" not in source:
        return
    for _, message, _, context in extract("python", BytesIO(source.encode()), _KEYWORDS):
        yield context, message


def _script_messages(source: str, path: Path) -> Iterator[SourceMessage]:
    for call in _SCRIPT_CALL.finditer(source):
        function, first, second = call.groups()
        if first is None or (second is None and function != "t"):
            line = source.count("\n", 0, call.start()) + 1
            raise ValueError(f"{path}:{line}: pass double-quoted string literals to {function}().")
        if function == "t":
            yield None, json.loads(first)
        elif function == "tn":
            yield None, (json.loads(first), json.loads(second))
        else:
            yield json.loads(first), json.loads(second)


def read_catalog(path: Path) -> Catalog:
    """Read a `.po` file, or return an empty catalog for its language if it does not exist."""
    if path.exists():
        return pofile.read_po(BytesIO(path.read_bytes()), abort_invalid=True)
    now = datetime.now(UTC)
    return Catalog(path.parts[-3], project="Concord", revision_date=now, fuzzy=False)


def updated_catalog(path: Path, messages: list[SourceMessage]) -> Catalog:
    """Return the catalog at `path` with exactly these messages, keeping their translations."""
    catalog = read_catalog(path)
    template = Catalog(creation_date=catalog.creation_date)
    for context, message in messages:
        template.add(message, context=context)
    catalog.update(template, no_fuzzy_matching=True)
    catalog.obsolete.clear()
    return catalog


def compiled(catalog: Catalog) -> bytes:
    """Return the contents of the catalog's `.mo` file."""
    output = BytesIO()
    mofile.write_mo(output, catalog)
    return output.getvalue()


def untranslated(catalog: Catalog) -> list[str]:
    """Return the messages that lack a translation."""
    return [
        str(message.id)
        for message in catalog
        if message.id
        and (message.fuzzy or not all(message.string if message.pluralizable else [message.string]))  # type: ignore[arg-type]
    ]


def main() -> None:
    """Update and compile every catalog, and report how many messages need a translation."""
    for domain in DOMAINS:
        messages = domain.messages()
        for path in domain.catalog_paths():
            catalog = updated_catalog(path, messages)
            with path.open("wb") as output:
                pofile.write_po(output, catalog, width=0, no_location=True, ignore_obsolete=True)
            path.with_suffix(".mo").write_bytes(compiled(catalog))
            missing = len(untranslated(catalog))
            sys.stdout.write(
                f"{path.relative_to(ROOT)}: {missing} of {len(catalog)} to translate\n"
            )


if __name__ == "__main__":
    main()

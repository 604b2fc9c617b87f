"""Rewrite the generated parts of the references, or with `--check` print what is out of date.

A part lies between `<!-- api: MODULE [NAME ...] -->` or `<!-- command: NAME -->` and the next
`<!-- end -->`. The text around the parts is edited in the pages themselves.
"""

import argparse
import difflib
import re
import sys
from collections.abc import Callable
from pathlib import Path

import django
from django.conf import settings

PAGES = Path(__file__).resolve().parents[1] / "reference"
PART = re.compile(r"(<!-- (?:api|command): (.+?) -->)\n.*?<!-- end -->", re.DOTALL)


def set_up_django() -> None:
    """Configure enough to import models, admin classes and commands. Nothing connects."""
    contrib = [f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")]
    settings.configure(
        INSTALLED_APPS=[*contrib, "django_celery_beat", "coordination", "concord_dashboard"],
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql"}},
    )
    django.setup()


def fill_parts(page: str, render: Callable[[str], str]) -> str:
    return PART.sub(lambda part: f"{part[1]}\n\n{render(part[2])}\n\n<!-- end -->", page)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    only_check = parser.parse_args().check
    set_up_django()
    from docs.generator.api import ApiReference
    from docs.generator.commands import CommandReference

    status = 0
    for name, reference in (("api.md", ApiReference()), ("commands.md", CommandReference())):
        saved = (PAGES / name).read_text()
        current = fill_parts(saved, reference.render)
        if not only_check:
            (PAGES / name).write_text(current)
        elif current != saved:
            print(f"{name} is out of date. Run `make references`.")
            print(*difflib.unified_diff(saved.split("\n"), current.split("\n"), n=0), sep="\n")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())

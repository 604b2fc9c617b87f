#!/usr/bin/env python
"""Django's command line for the Concord project. With nothing configured, it runs the demo."""

import os
import sys
from argparse import ArgumentParser
from importlib.util import find_spec

SETTINGS = "config.settings"


def main() -> None:
    if not (find_spec("django") and find_spec("celery")):
        sys.exit(
            "The project's packages are not installed for this Python.\n"
            "Run `pip install -r requirements.txt` in a virtual environment, or run `make up`."
        )
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS)
    parser = ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--settings", default=os.environ["DJANGO_SETTINGS_MODULE"])
    options, _ = parser.parse_known_args()
    # Importing `config` creates its Celery app, which other settings may not want.
    if options.settings == SETTINGS:
        from config.command_line import execute
    else:
        from django.core.management import execute_from_command_line as execute
    execute(sys.argv)


if __name__ == "__main__":
    main()

"""Prints the current definitions of PostgreSQL functions, as the SQL file of a new migration."""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from coordination.migrations._functions import read_definitions

PACKAGE: Final = Path(__file__).resolve().parents[1] / "coordination"


def function_files() -> list[Path]:
    """Return the files that hold the current definitions."""
    return sorted([*PACKAGE.rglob("functions.sql"), *PACKAGE.rglob("functions/*.sql")])


def current_definitions() -> dict[str, str]:
    """Return the statement that defines each function, by the function's name."""
    return read_definitions(function_files())


def main(arguments: Sequence[str]) -> None:
    """Print the named functions in the given order."""
    parser = argparse.ArgumentParser(prog="python -m config.sql_functions", description=__doc__)
    parser.add_argument("names", nargs="+", metavar="NAME", help="a function's full name")
    names = parser.parse_args(arguments).names
    definitions = current_definitions()
    unknown = [name for name in names if name not in definitions]
    if unknown:
        parser.error(f"no functions.sql or functions/*.sql defines {', '.join(unknown)}")
    sys.stdout.write("\n\n".join(definitions[name] for name in names) + "\n")


if __name__ == "__main__":
    main(sys.argv[1:])

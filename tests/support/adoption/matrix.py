"""Files that `.ci/matrix` puts into its environments, and what replaces them in a checkout."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
#: The installed wheel, or None if the tests import the checkout.
WHEEL = next(Path(sys.prefix).glob("django_concord-*.whl"), None)
#: The versions under test.
PINS = Path(sys.prefix, "pins.txt") if WHEEL else ROOT / "requirements.txt"
#: Runs earlier releases, which support fewer versions of the libraries.
RELEASED_PYTHON = Path(sys.prefix, "development/bin/python") if WHEEL else sys.executable

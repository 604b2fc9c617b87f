"""Every public call has a row in the table of interruptions, or a reason why it needs none."""

import os
import subprocess
import sys
from fnmatch import fnmatchcase

from tests.released import ROOT
from tests.support.interruptions.exemptions import EXEMPT
from tests.support.interruptions.rows import ROWS


def public_calls():
    """Return the functions by their names, and the methods as `Class.method`."""
    environment = {key: it for key, it in os.environ.items() if key != "DJANGO_SETTINGS_MODULE"}
    command = [sys.executable, "-m", "tests.support.interruptions.public_calls"]
    return subprocess.check_output(command, cwd=ROOT, env=environment, text=True).split()


def test_every_public_call_has_a_row_or_a_reason():
    covered = {name for row in ROWS for name in (row.id, *row.covers.split())}
    without_row = set(public_calls()) - covered
    exempt = {
        pattern: {name for name in without_row if fnmatchcase(name, pattern)}
        for patterns in EXEMPT.values()
        for pattern in patterns.split()
    }
    missing = sorted(without_row.difference(*exempt.values()))
    unused = [pattern for pattern, names in exempt.items() if not names]
    assert not missing + unused, f"Add a row or an exemption for {missing}. Delete {unused}."

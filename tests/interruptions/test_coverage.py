"""Every public call has a row in the table of interruptions, or a reason why it needs none."""

import json
import os
import re
import subprocess
import sys
from fnmatch import fnmatchcase

from tests.released import ROOT
from tests.support.interruptions.exemptions import EXEMPT
from tests.support.interruptions.rows import ROWS

SCRIPT = """
import json
from tests.released import ROOT, interface, python_api

with interface.project():
    print(json.dumps(python_api.record(ROOT)))
"""


def public_calls():
    """Return the functions by their names, and the methods as `Class.method`."""
    environment = {key: it for key, it in os.environ.items() if key != "DJANGO_SETTINGS_MODULE"}
    output = subprocess.check_output([sys.executable, "-c", SCRIPT], cwd=ROOT, env=environment)
    for route, description in json.loads(output).items():
        *owners, name = re.split(r"\.| > ", route)
        if description.startswith(("(", "async (")) or name.endswith(("enter__", "exit__")):
            if " > " in route:
                yield f"{owners[-1]}.{name}"
            elif name.islower():  # no constructor does I/O
                yield name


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

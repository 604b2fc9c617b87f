"""The environment in which a process and its Python descendants lack Linux's facilities."""

import os
from pathlib import Path

from tests.support.supervisor.projects import ROOT

SITE = Path(__file__).with_name("macos_site")
LIKE_MACOS = {"PYTHONPATH": os.pathsep.join([str(SITE), str(ROOT)])}

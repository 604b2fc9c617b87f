"""Checks that the working tree stays compatible with every release."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = {"0.1.0": "f86c745", "0.2.0": "dd8430b3"}
"""The commit of each version, oldest first."""


def extract(version, folder, *paths):
    """Copy a release's files, or only those under `paths`, from git's history into `folder`."""
    archive = subprocess.check_output(["git", "archive", RELEASES[version], *paths], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder

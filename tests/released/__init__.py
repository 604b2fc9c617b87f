"""Checks that the working tree stays compatible with every release."""

import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = {
    "0.1.0": "f86c745",
    "0.2.0": "dd8430b3",
    "0.3.0": "5b93d6b7",
    "0.4.0": "3f024c0e",
    "0.5.0": "f4894f43",
    "0.6.0": "26e65e61",
    "0.7.0": "273bc6c8",
    "0.8.0": "31954993",
    "0.9.0": "ffd9b894",
    "0.10.0": "bc06c971",
}
"""The commit of each version, oldest first. Release 0.N writes storage format N."""


def is_in_history(version):
    """Return whether git can read a release, which a shallow clone or a source archive lacks."""
    if not shutil.which("git"):
        return False
    command = ["git", "cat-file", "-e", RELEASES[version]]
    return subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0


def extract(version, folder, *paths):
    """Copy a release's files, or only those under `paths`, from git's history into `folder`."""
    archive = subprocess.check_output(["git", "archive", RELEASES[version], *paths], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
    return folder

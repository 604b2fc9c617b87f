"""Fetches Django's own tests, which only its source distribution contains."""

import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.adoption.matrix import ROOT, WHEEL
from tests.support.environment import missing

#: `make matrix` replaces its copy of the working tree in each run, so the checkout has the cache.
CACHE = (ROOT.parents[2] if WHEEL else ROOT) / "build/django-sources"
DOWNLOAD_S = 300


def source_archive(version, cache=CACHE):
    """Return the source distribution of a Django version, which is downloaded only once."""
    archive = cache / f"django-{version}.tar.gz"
    if archive.exists():
        return archive
    cache.mkdir(parents=True, exist_ok=True)
    # The rename keeps a killed or concurrent run from leaving half an archive.
    with TemporaryDirectory(dir=cache) as folder:
        if error := _download(version, folder):
            missing(f"the source distribution of Django {version} (pip: {error})")
        (downloaded,) = Path(folder).iterdir()
        return downloaded.replace(archive)


def _download(version, folder):
    """Return the reason if the download has failed."""
    command = [sys.executable, "-m", "pip", "download", "--no-deps", "--no-binary=Django"]
    command += ["--disable-pip-version-check", f"--dest={folder}", f"Django=={version}"]
    try:
        subprocess.run(command, capture_output=True, text=True, timeout=DOWNLOAD_S, check=True)
    except subprocess.TimeoutExpired:
        return f"no result within {DOWNLOAD_S} s"
    except subprocess.CalledProcessError as error:
        return error.stderr.strip().rpartition("\n")[2] or f"exit status {error.returncode}"
    return None


def extract_tests(archive, folder):
    """Unpack the archive's tests into `folder`, and return the path of Django's `runtests.py`."""
    command = ["tar", "--extract", f"--file={archive}", "--strip-components=1", "--wildcards"]
    subprocess.run([*command, "--no-wildcards-match-slash", "*/tests"], cwd=folder, check=True)
    return folder / "tests/runtests.py"

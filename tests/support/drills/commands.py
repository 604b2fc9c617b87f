"""Runs `manage.py` as an operator who follows health's advice."""

import shlex
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import mkdtemp

from tests.support.supervisor.projects import in_background


def _with_paths(command):
    _python, manage, *arguments = shlex.split(command)
    return [sys.executable, str(Path(manage).resolve()), *arguments]


def follow(command, *arguments):
    """Run a problem's command. The reason `...` is filled in."""
    command = command.replace("...", "'An operator has checked it.'")
    subprocess.run([*_with_paths(command), *arguments], check=True)


@contextmanager
def running(command):
    """Keep a problem's command running during the block, in the site's working directory."""
    logs = Path(mkdtemp(dir="."))
    with in_background(["env", "--chdir=..", *_with_paths(command)], logs) as process:
        try:
            yield process
        finally:
            process.stop()

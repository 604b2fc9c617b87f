"""Where the servers' programs are looked for."""

import os
from pathlib import Path

import pytest

from config.servers import binaries


def test_a_rabbitmq_on_path_goes_before_the_systems(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scripts, programs = tmp_path / "lib" / "sbin", tmp_path / "bin"
    scripts.mkdir(parents=True)
    programs.mkdir()
    (scripts / "rabbitmq-env").touch()
    (scripts / "rabbitmq-script-wrapper").touch(mode=0o755)
    (programs / "rabbitmq-server").symlink_to(scripts / "rabbitmq-script-wrapper")
    monkeypatch.setenv("PATH", f"{programs}{os.pathsep}{os.environ['PATH']}")

    assert binaries.rabbitmq() == scripts

"""Where the servers' programs are looked for."""

import os
from pathlib import Path

import pytest

from config.servers import ServerError, binaries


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


def test_servers_of_the_matrix_go_first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    programs = tmp_path / "conda" / "bin"
    programs.mkdir(parents=True)
    for name in ("postgres", "initdb", "redis-server"):
        (programs / name).write_text("#!/bin/sh\necho Valkey server v=99.1\n")
        (programs / name).chmod(0o755)
    (tmp_path / "servers").symlink_to(programs.parent)
    monkeypatch.setattr("sys.prefix", str(tmp_path))
    monkeypatch.delenv("SERVER_BINARIES", raising=False)

    assert binaries.postgresql() == programs
    assert binaries.describe(binaries.redis()) == f"Valkey 99.1 ({programs}/redis-server)"


def test_missing_server_on_macos_names_homebrew(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SERVER_BINARIES", "neither")

    with monkeypatch.context() as patch:
        patch.setattr("sys.platform", "darwin")
        with pytest.raises(ServerError, match="brew install redis"):
            binaries.redis()

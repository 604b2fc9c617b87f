"""`--against` runs a commit and the working tree in turns."""

import json
import subprocess
import sys

import pytest

from bench import __main__ as command
from bench import comparison

PROGRAM = """
import json
with open({log!r}, "a") as log:
    print({rate}, file=log)
case = {{"case": "Concord", "rate": {rate}, "cycles": 3}}
print(json.dumps({{"tables": [{{"title": "jobs", "cases": [case]}}], "broken": {broken}}}))
"""


@pytest.fixture
def edit(tmp_path, monkeypatch):
    """Commit a benchmark whose rate is 100, and return a function that edits it."""

    def edit(rate, broken=()):
        program = PROGRAM.format(log=str(tmp_path / "log"), rate=rate, broken=list(broken))
        (tmp_path / "bench.py").write_text(program)

    edit(100)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for arguments in ("init", "add .", "commit --no-gpg-sign -m first"):
        subprocess.run([*git, *arguments.split()], cwd=tmp_path, check=True, capture_output=True)
    monkeypatch.setattr(comparison, "CHECKOUT", tmp_path)
    monkeypatch.setattr(sys, "argv", ["bench", "tasks", "--json", "--against", "HEAD"])
    return edit


def test_versions_take_turns(edit, tmp_path, capsys):
    edit(80)

    assert command.main() == 0

    (row,) = json.loads(capsys.readouterr().out)["tables"][0]["cases"]
    assert (row["before"], row["now"], row["ratio"]) == (100, 80, 0.8)
    assert (tmp_path / "log").read_text().split() == ["100", "80", "80", "100", "100", "80"]


@pytest.mark.parametrize(("rate", "broken"), [(80, ["lost a job"]), ("1 / 0", [])])
def test_broken_version_fails_the_command(edit, capsys, rate, broken):
    edit(rate, broken)

    assert command.main() == 1

    (failure,) = json.loads(capsys.readouterr().out)["broken"]
    assert "now: " in failure


def test_unknown_commit_is_named(edit, capsys):
    sys.argv[-1] = "v9"

    with pytest.raises(SystemExit):
        command.main()

    assert "'v9'" in capsys.readouterr().err


def test_figure_that_is_missing_or_zero_has_no_ratio():
    def document(**figures):
        return {"tables": [{"title": "jobs", "cases": [{"case": "a", **figures}]}]}

    both = comparison.Round(before=document(zero=0, old=1), now=document(zero=2, new=3))

    (table,) = comparison.compare([both])

    assert [(row["before"], row["now"], row["ratio"]) for row in table.rows()] == [
        (0, 2, None),
        (None, 3, None),
        (1, None, None),
    ]

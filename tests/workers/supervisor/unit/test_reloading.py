"""`--reload` does not kill a command before the command's own time limit."""

import pytest
from django.core.management import load_command_class

from coordination.workers.supervisor.reloading import restart_limit_s


@pytest.mark.parametrize(
    ("command", "expected_s"),
    [
        ("run", 30),
        ("run --drain-timeout 60", 65),
        ("run-tasks", 30),
        ("run-tasks --interrupt-after 60", 65),
        ("consume jobs", 30),
    ],
)
def test_restart_waits_for_the_limit_of_the_command(command, expected_s):
    parser = load_command_class("coordination", "concord").create_parser("manage.py", "concord")

    options = parser.parse_args([*command.split(), "--reload"])

    assert restart_limit_s(vars(options)) == expected_s

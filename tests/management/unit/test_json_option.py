"""Each subcommand that lists or reports takes `--json`, and writes through `output`."""

import ast
import inspect
import json
import logging
import sys
from argparse import ArgumentParser

import pytest
from django.core.management import CommandError, call_command

from coordination.management import output, pending_migrations
from coordination.management.subcommands import load_subcommand, simulate, subcommand_names

WITHOUT_A_REPORT = {"consume", "run-tasks", "sweep", "worker"}
"""The background processes, which write only a log."""


@pytest.mark.parametrize("name", subcommand_names())
def test_a_subcommand_takes_json_unless_it_has_no_report(name):
    module, parser = load_subcommand(name), ArgumentParser()
    module.add_arguments(parser)
    takes_json = "--json" in parser.format_usage()
    reports = hasattr(module, "write_report") or hasattr(module, "write_records")

    assert takes_json == reports == (name not in WITHOUT_A_REPORT), (
        "Call add_json_argument() and write_report() of coordination.management.output."
    )


@pytest.mark.parametrize("name", subcommand_names())
def test_no_subcommand_writes_to_stdout_itself(name):
    nodes = ast.walk(ast.parse(inspect.getsource(load_subcommand(name))))
    names = {getattr(node, "id", None) or getattr(node, "attr", None) for node in nodes}

    assert not names & {"print", "pprint", "stdout", "__stdout__"}


@pytest.mark.parametrize(("name", "needed"), [("run", "--dry-run"), ("observe", "--rebuild")])
def test_json_is_refused_where_no_report_would_come(name, needed, monkeypatch):
    monkeypatch.setattr(pending_migrations, "WAIT_S", {})
    with pytest.raises(CommandError, match=needed):
        call_command("concord", name, "--json")


def test_what_the_project_prints_or_logs_stays_out_of_the_document(capsys, monkeypatch):
    logger, run = logging.getLogger("shop.stdout"), simulate.run
    monkeypatch.setattr(logger, "handlers", [logging.StreamHandler(sys.stdout)])

    def noisy_run(*args, **kwargs):
        print("printed")
        logger.warning("logged")
        return run(*args, **kwargs)

    monkeypatch.setattr(simulate, "run", noisy_run)
    call_command("concord", "simulate", "--trace", "--json")
    logger.warning("afterwards")

    out, err = capsys.readouterr()
    assert json.loads(out.removesuffix("afterwards\n"))["seed"] == 1
    assert {"printed", "logged"} <= set(err.split())
    assert out.endswith("afterwards\n")


@pytest.mark.parametrize("records", [[], [{"a": 1}], [{"a": 1}, {"a": "\n"}]])
def test_any_number_of_records_is_one_document(records, capsys):
    output.write_records({"json": True}, "entries", iter(records))

    assert json.loads(capsys.readouterr().out) == {"entries": records}

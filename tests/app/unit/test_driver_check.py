"""A project that still has psycopg2 learns that Django no longer uses it."""

import sys

from coordination.health.checks.databases import check_postgresql_driver


def test_installed_psycopg2_is_reported_without_importing_it(tmp_path, monkeypatch):
    (tmp_path / "psycopg2.py").write_text("raise AssertionError")
    monkeypatch.syspath_prepend(tmp_path)

    assert [message.id for message in check_postgresql_driver()] == ["concord.W250"]


def test_project_without_psycopg2_gets_no_warning(monkeypatch):
    monkeypatch.setitem(sys.modules, "psycopg2", None)

    assert check_postgresql_driver() == []

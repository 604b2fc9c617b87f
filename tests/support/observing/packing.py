"""Runs the observer's packers and pruners, and shows what they have packed."""

from coordination.base.observer.pipeline import LoopRole
from coordination.base.observer.polling_loop import drain
from coordination.management.subcommands.observe import _make_jobs
from tests.support.observing.observer_steps import run_sql


def pack_and_prune():
    for loop in _make_jobs("default"):
        if loop.role in (LoopRole.PACKER, LoopRole.PRUNER):
            drain(loop.step)


def contents(*models):
    return [list(model.objects.order_by("pk").values()) for model in models]


def rows_in(*tables):
    return [run_sql(f"SELECT count(*) FROM concord_{table}")[0][0] for table in tables]

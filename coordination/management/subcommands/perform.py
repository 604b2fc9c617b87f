"""Alias of `run-tasks`."""

from coordination.management.subcommands.run_tasks import add_arguments, handle

__all__ = ["add_arguments", "handle"]

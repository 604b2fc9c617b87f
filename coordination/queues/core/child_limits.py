"""Decides when a child of a pool of processes is replaced."""

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True)
class ChildLimits:
    """What one child process may use. None means no limit."""

    tasks: int | None = None
    memory_kib: int | None = None

    def reason_to_replace(self, *, tasks: int, memory_kib: int) -> str | None:
        """Return which limit a child has reached after a task, if any."""
        if self.exceeds_memory(memory_kib):
            return f"it uses {memory_kib} KiB, and MAX_MEMORY_PER_CHILD is {self.memory_kib}"
        if self.tasks is not None and tasks >= self.tasks:
            return f"it has reached MAX_TASKS_PER_CHILD, which is {self.tasks}"
        return None

    def exceeds_memory(self, memory_kib: int) -> bool:
        """Return whether a child of this size is too large."""
        return self.memory_kib is not None and memory_kib > self.memory_kib


NO_LIMITS: Final = ChildLimits()

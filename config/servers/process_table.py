"""Lists the machine's processes, from /proc or else with ``ps``."""

import subprocess
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path

_PROC = Path("/proc")


@dataclass(frozen=True, slots=True, kw_only=True)
class ProcessEntry:
    """A process. Its start time distinguishes it from a later process with the same pid."""

    pid: int
    started: str
    parent: int = field(compare=False)
    state: str = field(compare=False)


def descendants(pid: int, *, known: Collection[ProcessEntry] = ()) -> set[ProcessEntry]:
    """Return the live descendants of a process, in any session.

    The processes in ``known``, an earlier result, still count after their parents have exited.
    """
    entries = _read_proc() if _has_proc() else _read_ps()
    live = [entry for entry in entries if not entry.state.startswith(("Z", "X"))]
    found = {entry for entry in live if entry in known}
    parents = {pid, *(entry.pid for entry in found)}
    while parents:
        children = {entry for entry in live if entry.parent in parents} - found
        found |= children
        parents = {entry.pid for entry in children}
    return found


def arguments_of(pid: int) -> list[str]:
    """Return the words of a process's command line, or none if the process has exited."""
    if not _has_proc():
        with _ps("-ww", "-o", "args=", "-p", str(pid)) as ps:
            return ps.communicate()[0].split()
    try:
        return (_PROC / str(pid) / "cmdline").read_text(errors="replace").split("\0")
    except OSError:
        return []


def _has_proc() -> bool:
    return (_PROC / "self" / "stat").exists()


def _read_proc() -> Iterator[ProcessEntry]:
    for folder in _PROC.iterdir():
        if not folder.name.isdigit():
            continue
        try:
            # The command name, in parentheses, may itself contain spaces and parentheses.
            state, parent, *rest = (folder / "stat").read_text().rpartition(")")[2].split()
        except OSError, ValueError:
            continue
        yield ProcessEntry(pid=int(folder.name), started=rest[17], parent=int(parent), state=state)


def _read_ps() -> Iterator[ProcessEntry]:
    with _ps("-A", "-o", "pid=", "-o", "ppid=", "-o", "stat=", "-o", "lstart=") as ps:
        lines = ps.communicate()[0].splitlines()
    for line in lines:
        pid, parent, state, *started = line.split()
        if int(pid) != ps.pid:
            yield ProcessEntry(
                pid=int(pid), started=" ".join(started), parent=int(parent), state=state
            )


def _ps(*arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(  # noqa: S603 - our own arguments, no shell
        ["/bin/ps", *arguments], stdout=subprocess.PIPE, text=True, errors="replace"
    )

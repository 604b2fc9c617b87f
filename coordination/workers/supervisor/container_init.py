"""A minimal init process for a `concord` command that is the first process of a container.

The kernel drops a signal for PID 1 unless it has a handler, and makes PID 1 the parent of every
orphan. So PID 1 replaces itself with this script, which runs the command as an ordinary child.
The script imports only the standard library.
"""

import os
import signal
import sys

_FORWARDED = {
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2,
}  # fmt: skip
_AWAITED = {*_FORWARDED, signal.SIGCHLD}
_SI_KERNEL = 0x80


def own_launcher() -> list[str] | None:
    """Return the command line before `concord`, or None if this process runs something else."""
    if sys.argv[1:2] != ["concord"] or sys.orig_argv[1 - len(sys.argv) :] != sys.argv[1:]:
        return None
    launcher = sys.orig_argv[1 : 1 - len(sys.argv)]
    if launcher[-1] == sys.argv[0]:  # a script, which may have changed the directory
        launcher[-1] = sys.modules["__main__"].__file__ or sys.argv[0]
    return [sys.executable, *launcher]


def restart_under_init() -> None:
    """If this process runs a `concord` command, become the init process and start it again."""
    if (launcher := own_launcher()) is not None and os.access(__file__, os.R_OK):
        signal.pthread_sigmask(signal.SIG_BLOCK, _AWAITED)  # a blocked signal is kept, not dropped
        command = [sys.executable, "-I", "-S", __file__, *launcher, *sys.argv[1:]]
        os.execv(sys.executable, command)  # noqa: S606 - this process's own command line


def _run(command: list[str]) -> int:
    """Forward signals to the command and reap orphans. Return its exit status, as a shell does."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, exit statuses are lost
    child = os.posix_spawn(command[0], command, os.environ, setsigmask=())
    is_early = signal.SIGINT in signal.sigpending()
    while True:
        received = signal.sigwaitinfo(_AWAITED)
        # The terminal sends Ctrl-C to the child too, and a second one would cut its shutdown short.
        is_ctrl_c = received.si_signo == signal.SIGINT and received.si_code == _SI_KERNEL
        if received.si_signo in _FORWARDED and (is_early or not is_ctrl_c):
            os.kill(child, received.si_signo)
        while (exited := os.waitpid(-1, os.WNOHANG))[0]:
            if exited[0] == child:
                status = os.waitstatus_to_exitcode(exited[1])
                return status if status >= 0 else 128 - status


if __name__ == "__main__":
    sys.exit(_run(sys.argv[1:]))

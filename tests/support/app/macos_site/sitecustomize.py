"""Makes every interpreter that has this folder on PYTHONPATH look like one on macOS.

This finds missing names, reads of /proc and forks. It cannot find differences between the kernels.
"""

import errno
import os
import sys
import sysconfig
from importlib import import_module
from pathlib import Path

LINUX_ONLY = {
    "os": """O_PATH O_TMPFILE eventfd fdatasync getrandom memfd_create pidfd_open pipe2
        posix_fadvise posix_fallocate sched_getaffinity sched_setaffinity timerfd_create waitid""",
    "select": "POLLRDHUP epoll",
    "signal": "pidfd_send_signal sigtimedwait sigwaitinfo",
    "socket": """SOCK_CLOEXEC SOCK_NONBLOCK SO_PEERCRED TCP_CORK TCP_DEFER_ACCEPT TCP_KEEPIDLE
        TCP_LINGER2 TCP_QUICKACK TCP_SYNCNT TCP_USER_TIMEOUT TCP_WINDOW_CLAMP""",
    "time": "CLOCK_BOOTTIME pthread_getcpuclockid",
}


def is_hidden(path):
    return f"{path}/".startswith(("/proc/", "/sys/"))


def reject(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and is_hidden(arguments[0]):
        raise FileNotFoundError(errno.ENOENT, "macOS has no such file", arguments[0])
    if event == "ctypes.dlsym" and arguments[1] == "prctl":
        raise AttributeError("macOS has no prctl")


def crash():
    os.write(2, b"Traceback: Python code ran in a fork\n")
    os._exit(70)


def hiding(check):
    return lambda path, **options: not is_hidden(path) and check(path, **options)


sysconfig.get_config_vars()  # The name of its data module contains the platform.
for module, names in LINUX_ONLY.items():
    for name in names.split():
        vars(import_module(module)).pop(name, None)
for module in ("ctypes.util", "urllib.request"):  # Later, they would load libraries of macOS.
    import_module(module)
# psutil has other code for macOS. Here it still needs /proc, in a spelling that is not hidden.
import_module("psutil").PROCFS_PATH = "/./proc"
Path.exists = hiding(Path.exists)
Path.is_dir = hiding(Path.is_dir)
sys.addaudithook(reject)
os.register_at_fork(after_in_child=crash)  # This also runs before a `preexec_fn`.
sys.platform = "darwin"

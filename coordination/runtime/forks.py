"""The one place where Concord forks."""

import os
import re
import warnings


def fork() -> int:
    """Like `os.fork()`, but without Python's warning about other threads.

    Python warns only after it has forked. Where warnings are errors, the parent would never learn
    the pid of a child that is already running.
    """
    # `catch_warnings` would undo what other threads do to the filters meanwhile.
    warnings.filterwarnings("ignore", category=DeprecationWarning, module=re.escape(__name__))
    return os.fork()

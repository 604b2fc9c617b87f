"""Lets the soak read how many Python objects another process holds.

Resident memory is a poor sign of a leak: the allocator keeps what a burst of work has freed.
"""

import gc
import os
import sys
import threading
from pathlib import Path

from tests.support.waiting import pass_time

FOLDER_VARIABLE = "SOAK_LIVE_OBJECTS_FOLDER"
REPORT_EVERY_S = 30


def start_reporting():
    """Keep this process's number of allocated blocks in a file that is named after its pid."""
    path = Path(os.environ[FOLDER_VARIABLE], str(os.getpid()))
    draft = path.with_suffix(".draft")

    def report():
        while True:
            gc.collect()  # The observer rarely collects, so garbage would look like a leak.
            draft.write_text(str(sys.getallocatedblocks()))
            draft.replace(path)
            pass_time(REPORT_EVERY_S)

    threading.Thread(target=report, name="live-objects", daemon=True).start()


def read(folder, pid):
    return int((folder / str(pid)).read_text())

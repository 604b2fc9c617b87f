"""The helper with which tests fork."""

import io
import logging
import signal
import threading

from tests.support.runtime.forked_child import fork, succeeded
from tests.support.waiting import pass_time


class SlowFile(io.BytesIO):
    def __init__(self):
        super().__init__()
        self.is_writing = threading.Event()

    def write(self, data):
        if not self.is_writing.is_set():
            self.is_writing.set()
            pass_time(0.5)
        return len(data)


def test_child_can_log_although_another_thread_was_logging(request):
    file = SlowFile()
    handler = logging.StreamHandler(io.TextIOWrapper(io.BufferedWriter(file)))
    logging.root.addHandler(handler)
    request.addfinalizer(lambda: logging.root.removeHandler(handler))
    thread = threading.Thread(target=logging.root.error, args=("from the parent",))
    thread.start()
    assert file.is_writing.wait(10)

    def log():
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(10)
        logging.root.error("from the child")
        return True

    assert succeeded(fork(log))
    thread.join()

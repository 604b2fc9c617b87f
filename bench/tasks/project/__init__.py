"""A Django project with one job, for each product. The variable BENCH_JOB names its module.

A job's module defines `enqueue(sent_at)`. The job passes that time to `record`.
"""

import json
import os
import time
from array import array

JOB_S = float(os.environ.get("BENCH_JOB_S", "0"))
SHAPE = json.loads(os.environ.get("BENCH_SHAPE", "{}"))
"""The fields of a `JobShape`."""
QUEUES = ["default", *(f"q{number}" for number in range(1, SHAPE.get("queues", 1)))]
THREADS = SHAPE.get("threads", 4)
RESULT = [
    {"id": number, "sku": f"{number * 7919:016x}", "price": number / 4, "paid": True}
    for number in range(SHAPE.get("result_rows", 0))
]


def record(sent_at: float) -> None:
    """Append the job's delay and its start to the file that BENCH_LOG names, and take `JOB_S`."""
    now = time.monotonic()
    log = os.open(os.environ["BENCH_LOG"], os.O_WRONLY | os.O_APPEND)
    os.write(log, array("d", (now - sent_at, now)))
    os.close(log)
    if JOB_S:
        time.sleep(JOB_S)

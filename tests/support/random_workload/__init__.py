"""An app that uses queues, tasks and a counter at random. Start reading at `workload.py`."""

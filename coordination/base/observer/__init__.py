"""The observer, which turns stored events into dashboard tables, audit results and a live feed.

The feed lists all events in one order. This package imports no primitive (locks, counters and so
on). Each primitive plugs in through its `observe/pipeline.py`.
"""

"""The shared observer: turns stored events into read models, audit verdicts and one ordered feed.

This package imports no primitive. Each primitive plugs in through its `observe/pipeline.py`.
"""

"""Code shared by the auditors, which check recorded events for violations of a guarantee.

It has their base class, saves their results (verdicts) and violations, and replays past events.
"""

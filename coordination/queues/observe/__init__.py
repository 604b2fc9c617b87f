"""The queue code that `concord observe` runs: it imports events, updates the dashboard's tables,
samples statistics and checks invariants.
"""

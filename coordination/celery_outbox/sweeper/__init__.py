"""The sweeper's side: sends what callers have left, and finds the lost messages."""

"""What fenced and versioned models share: the state that an instance read, and rollback
tracking.
"""

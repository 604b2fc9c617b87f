"""What fenced and versioned models share: the state an instance read, and rollbacks of it."""

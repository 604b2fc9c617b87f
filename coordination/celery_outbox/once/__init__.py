"""`@once`, which commits a task's writes together with a record of its id."""

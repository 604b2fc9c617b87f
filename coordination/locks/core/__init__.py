"""Lock types, grant rules and deadlock algorithms. Pure: no Django, I/O, clock or threads."""

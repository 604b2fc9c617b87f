"""The inbox: records of the messages that have taken effect in a database, for `atomic=True`."""

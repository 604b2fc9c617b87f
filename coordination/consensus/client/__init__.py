"""The client objects for registers (write-once values): one register, and a group of registers."""

"""Counter logic without I/O: value types, bound checks, reserved capacity and the event format."""

"""The commit protocols. Each pure module defines `decision`, `to_prepare` and `to_finish`."""

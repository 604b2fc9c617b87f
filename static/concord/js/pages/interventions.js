// The audit log. It is not updated live.
import "../shell.js";
import "../parts/list_controls.js";

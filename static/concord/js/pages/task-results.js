// The list of task results. It is not updated live.
import "../shell.js";
import "../parts/list_controls.js";

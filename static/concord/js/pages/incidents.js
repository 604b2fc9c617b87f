// The list of incidents. It is a snapshot.
import "../shell.js";
import "../parts/list_controls.js";

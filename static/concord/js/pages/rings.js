// The list of hash rings. It is not updated live.
import "../shell.js";
import { selectable } from "../parts/selection.js";

selectable(document.getElementById("rows"));

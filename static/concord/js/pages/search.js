// The results of a search.
import "../shell.js";
import { selectable } from "../parts/selection.js";

const rows = document.getElementById("rows");
if (rows !== null) selectable(rows);

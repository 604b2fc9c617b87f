// The page of one task's result. It is not updated live.
import "../shell.js";
import { setUpCopyLink } from "../parts/copy.js";

setUpCopyLink(document.getElementById("copy-link"));

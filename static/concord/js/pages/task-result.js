// The page of one task's result. It is not updated live.
import "../shell.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpReveal } from "../parts/reveal.js";

setUpCopyLink(document.getElementById("copy-link"));
setUpReveal();

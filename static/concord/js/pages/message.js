// The detail page of a message. It is not updated live.
import "../shell.js";
import { setUpCopyLink } from "../parts/copy.js";
import { setUpDialog } from "../parts/dialog.js";
import { setUpReveal } from "../parts/reveal.js";

for (const what of ["requeue", "transfer", "discard"]) {
  if (document.getElementById(what) !== null) setUpDialog(what);
}
setUpCopyLink(document.getElementById("copy-link"));
setUpReveal();

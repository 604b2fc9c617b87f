// The buttons that redrive, move, purge and export messages. Each opens a dialog that the server
// renders from what the store holds at that moment.
import { data } from "../boot.js";
import { t, tn } from "../i18n.js";
import { openFetchedDialog } from "../parts/fetched_dialog.js";
import { html, Icon } from "../ui.js";

const ICONS = { redrive: "undo", move: "arrow", purge: "x" };

// kind of messages → verb → the label for a count
const LABELS = {
  dead: {
    redrive: (n) => tn("Redrive {count} dead letter", "Redrive {count} dead letters", n),
    move: (n) => tn("Move {count} dead letter", "Move {count} dead letters", n),
    purge: (n) => tn("Purge {count} dead letter", "Purge {count} dead letters", n),
  },
  uncounted: { redrive: () => t("Redrive dead letters"), move: () => t("Move dead letters"), purge: () => t("Purge dead letters") },
  selectedDead: {
    redrive: (n) => tn("Redrive {count} selected dead letter", "Redrive {count} selected dead letters", n),
    move: (n) => tn("Move {count} selected dead letter", "Move {count} selected dead letters", n),
    purge: (n) => tn("Purge {count} selected dead letter", "Purge {count} selected dead letters", n),
  },
  ready: {
    move: (n) => tn("Move {count} ready message", "Move {count} ready messages", n),
    purge: (n) => tn("Purge {count} ready message", "Purge {count} ready messages", n),
  },
  waiting: {
    move: (n) => tn("Move {count} waiting message", "Move {count} waiting messages", n),
    purge: (n) => tn("Purge {count} waiting message", "Purge {count} waiting messages", n),
  },
  selected: {
    move: (n) => tn("Move {count} selected message", "Move {count} selected messages", n),
    purge: (n) => tn("Purge {count} selected message", "Purge {count} selected messages", n),
  },
};

function download(fields) {
  const form = document.getElementById("export");
  form.querySelectorAll("[data-field]").forEach((field) => field.remove());
  for (const [name, value] of Object.entries(fields)) {
    const field = Object.assign(document.createElement("input"), { type: "hidden", name, value });
    field.dataset.field = "";
    form.append(field);
  }
  form.submit();
}

async function openDialog(button, fields) {
  const dialog = await openFetchedDialog("bulk", button, fields);
  dialog?.querySelector("#bulk-export")?.addEventListener("click", () => {
    const posted = [...new FormData(dialog.querySelector("form"))];
    download(Object.fromEntries(posted.filter(([name]) => ["scope", "ids", "last_seq", "matching", "previewed", "unmasked"].includes(name))));
  });
}

// The buttons for one set of messages. `count` is null if only the dialog can tell it. With `ids`,
// they act on exactly those messages, and with `matching`, on the dead letters that match that filter.
export function Actions({ prefix, scope, kind, count, ids = null, matching = null }) {
  const fields = { scope, ...(ids !== null && { ids: ids.join(" ") }), ...(matching !== null && { matching }) };
  const follows = (verb) => (matching === null ? undefined : verb); // see `parts/typed_filter.js`
  const buttons = Object.entries(LABELS[kind]).map(([verb, label]) => {
    const obstacle = data.denied[verb] || data.able[verb] || (ids !== null && data.able.pick)
      || (count === 0 ? t("There are no such messages") : "");
    return html`<button key=${verb} class=${verb === "purge" ? "btn warn" : "btn"} type="button" id=${`${prefix}${verb}-open`} aria-haspopup="dialog" data-matching=${follows(verb)}
      disabled=${obstacle !== ""} title=${obstacle} onClick=${(event) => openDialog(event.currentTarget, { ...fields, verb })}><${Icon} name=${ICONS[verb]} />${label(count)}…</button>`;
  });
  const exportLabel = ids === null ? t("Export as JSON") : tn("Export {count} selected message", "Export {count} selected messages", count);
  const noExport = (matching === null && data.able.export) || (count === 0 ? t("There are no such messages") : "");
  return html`${buttons}<button class="btn" type="button" id=${`${prefix}export-json`} data-matching=${follows("export")} disabled=${noExport !== ""} title=${noExport}
    onClick=${() => download(fields)}><${Icon} name="download" />${exportLabel}</button>`;
}

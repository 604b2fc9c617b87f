// The paging of a history whose newest page is live. The server renders the older pages.
const pagerOf = (history) => document.querySelector(`[data-pager="${history}"]`);

export const showsNewest = (history) => pagerOf(history).querySelector("a:not([rel=next])") === null;

// New rows push old ones off the page, so the next page has to start where this one now ends.
export function moveOlderLink(history, cursor) {
  if (cursor === undefined || !showsNewest(history)) return;
  const pager = pagerOf(history);
  const link = pager.querySelector("[rel=next]");
  const url = new URL(location.href);
  url.searchParams.set(history, cursor);
  url.hash = history;
  link.href = url.href;
  link.hidden = cursor === "";
  pager.hidden = cursor === "";
}

// Shows the times on Concord's admin pages in the viewer's time zone.
document.addEventListener("DOMContentLoaded", () => {
  const format = new Intl.DateTimeFormat("en-US", {
    year: "numeric", month: "2-digit", day: "2-digit",
    hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23", timeZoneName: "short",
  });
  for (const time of document.querySelectorAll("time.concord-time")) {
    const parts = format.formatToParts(new Date(time.dateTime));
    const { year, month, day, hour, minute, second, timeZoneName } =
      Object.fromEntries(parts.map(({ type, value }) => [type, value]));
    time.textContent = `${year}-${month}-${day} ${hour}:${minute}:${second} ${timeZoneName}`;
  }
});

// "Select all" takes the search from the URL. Make it take the text that the search box shows, also
// if that was not submitted.
document.addEventListener("submit", ({ target: form }) => {
  const search = document.getElementById("searchbar");
  if (form.id !== "changelist-form" || search === null) return;
  const url = new URL(location.href);
  if (form.querySelector("[name=select_across]")?.value === "1") {
    url.searchParams.set(search.name, search.value);
    url.searchParams.delete("p"); // the page may not exist with another search
  }
  // Django's field `action` hides the form's property of that name.
  form.setAttribute("action", url);
});

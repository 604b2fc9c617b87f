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

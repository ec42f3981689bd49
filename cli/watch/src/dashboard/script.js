// Fetches the two parts of the page again at every interval. The server has escaped all names in them.
"use strict";

const interval = Number(document.body.dataset.interval);
let isPressed = false;

/** Replaces a part, unless that would lose a click or a selection. Keeps the positions of its scroll bars. */
async function refresh(id) {
  const search = location.search;
  const response = await fetch(id + search);
  const html = await response.text();
  const part = document.getElementById(id);
  if (!response.ok || search !== location.search || isPressed || !getSelection().isCollapsed) {
    return response;
  }
  const positions = [...part.querySelectorAll(".scroll")].map((box) => [box.scrollLeft, box.scrollTop]);
  part.innerHTML = html;
  part.querySelectorAll(".scroll").forEach((box, index) => box.scrollTo(...(positions[index] ?? [0, 0])));
  // The server picks the hottest file if none is selected. Stay with it when another gets hotter.
  const file = part.querySelector("[data-file]")?.dataset.file;
  if (file && !new URLSearchParams(search).has("file")) {
    history.replaceState(null, "", searchWith(`?file=${file}`));
  }
  return response;
}

function searchWith(changes) {
  const parameters = new URLSearchParams(location.search);
  new URLSearchParams(changes).forEach((value, key) => parameters.set(key, value));
  return `?${parameters}`;
}

/** Refreshes a part for as long as the page is open, and reports whether the server answers. */
async function poll(id, report) {
  for (;;) {
    if (!document.hidden) {
      report(await refresh(id).then((response) => response.ok, () => false));
    }
    await new Promise((resolve) => setTimeout(resolve, interval));
  }
}

addEventListener("pointerdown", (event) => (isPressed = event.button === 0));
addEventListener("pointerup", () => (isPressed = false));
addEventListener("pointercancel", () => (isPressed = false));
addEventListener("click", async (event) => {
  const link = event.target.closest("a");
  if (link) {
    event.preventDefault();
    history.pushState(null, "", searchWith(link.search));
    await refresh("files");
    document.getElementById("map")?.scrollIntoView({ block: "nearest" });
  }
});

poll("cluster", (isUp) => (document.getElementById("offline").hidden = isUp));
poll("files", (isUp) => document.getElementById("files").classList.toggle("stale", !isUp));

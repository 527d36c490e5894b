// Keeps a page current. Without this script everything works, by reloading.
"use strict";

const PERIOD_MS = 2000;
const LIMIT_MS = 20000;

// Changes only what differs, so that focus, selection, scrolling and typed text stay.
function update(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
  if (old.nodeType !== Node.ELEMENT_NODE) return void (old.nodeValue = fresh.nodeValue);
  for (const name of old.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const [olds, freshes] = [[...old.childNodes], [...fresh.childNodes]];
  freshes.forEach((child, at) => (olds[at] ? update(olds[at], child) : old.append(child)));
  olds.slice(freshes.length).forEach((child) => child.remove());
}

async function refresh(live) {
  const response = await fetch(live.dataset.source || location.href, { signal: AbortSignal.timeout(LIMIT_MS) });
  // The session has ended.
  if (response.redirected) return location.assign(response.url);
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  update(live, page.getElementById(live.id));
}

async function follow(live) {
  for (let tookMs = 0; ; ) {
    // Each page asks all nodes, which is the last thing that slow ones need.
    await new Promise((resolve) => setTimeout(resolve, Math.min(PERIOD_MS + 2 * tookMs, LIMIT_MS)));
    if (document.hidden || document.getElementById("paused")?.checked) continue;
    const began = performance.now();
    const hasFailed = await refresh(live).then(() => false, () => true);
    tookMs = performance.now() - began;
    document.getElementById("offline").hidden = !hasFailed;
    document.body.classList.toggle("offline", hasFailed);
  }
}

const live = document.querySelector("[data-source]");
if (live) follow(live);

// The button runs what was checked, and not what has been typed since.
document.getElementById("options")?.addEventListener("input", () => {
  document.getElementById("run").disabled = true;
  document.getElementById("changed").hidden = false;
});

// Keeps the page current. Links, filters and actions all work without this script.
//
// The page asks once a second whether its version is still current. Short requests leave the browser's six
// connections per host free, so any number of tabs can be open.

const POLL_MS = 1000;
const TIMEOUT_MS = 8000;
// Data counts as live up to this age, and the node counts as gone if a request stays unanswered for this long.
const LATE_MS = 3000;

const byId = (id) => document.getElementById(id);

let version = document.body.dataset.version;
// The node's clock may differ from the browser's.
let clockOffset = Number(document.body.dataset.now) - Date.now();
let confirmedAt = Date.now() - Number(document.body.dataset.age);
let unansweredSince = null;
let isPolling = false;
let isPaused = Boolean(history.state?.isPaused);

function duration(millis) {
  const seconds = Math.max(0, Math.floor(millis / 1000));
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "m"]].find(([size]) => seconds >= size) ?? [1, "s"];
  return `${Math.floor(seconds / size)} ${unit}`;
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const keyOf = (node) => node.dataset?.key || node.id || "";

// Changes only what differs, so that focus, selection, scroll positions and typed text stay.
function update(old, fresh) {
  if (old.isEqualNode(fresh) || old.nodeName === "NOSCRIPT") return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  updateChildren(old, fresh);
}

function updateChildren(old, fresh) {
  const identity = (node) => `${node.nodeName} ${keyOf(node)}`;
  const unused = new Map();
  for (const node of old.childNodes) {
    if (!unused.has(identity(node))) unused.set(identity(node), []);
    unused.get(identity(node)).push(node);
  }
  const pairs = [...fresh.childNodes].map((node) => [unused.get(identity(node))?.shift(), node]);
  for (const node of [...unused.values()].flat()) node.remove();
  let next = old.firstChild;
  for (const [kept, node] of pairs) {
    if (kept) update(kept, node);
    if (kept === next) next = next.nextSibling;
    else old.insertBefore(kept ?? node, next);
  }
}

function scrollLogToEnd() {
  const log = byId("lines");
  if (log) log.scrollTop = log.scrollHeight;
}

function show(html) {
  const fresh = new DOMParser().parseFromString(html, "text/html");
  const log = byId("lines");
  const followsLog = !log || log.scrollHeight - log.scrollTop - log.clientHeight < 30;
  for (const part of document.querySelectorAll("[data-live]")) {
    update(part, fresh.getElementById(part.id) ?? part);
  }
  if (followsLog) scrollLogToEnd();
  document.title = fresh.title;
  version = fresh.body.dataset.version;
  clockOffset = Number(fresh.body.dataset.now) - Date.now();
}

function showAge() {
  const age = Date.now() - confirmedAt;
  const isOffline = !isPaused && unansweredSince !== null && Date.now() - unansweredSince >= LATE_MS;
  const isLive = !isPaused && age < LATE_MS;
  setText(byId("age"), isLive ? "Live" : `${duration(age)} old`);
  byId("age").className = `badge ${isLive ? "good" : isPaused ? "quiet" : "bad"}`;
  setText(byId("pause"), isPaused ? "Resume" : "Pause");
  byId("offline").hidden = !isOffline;
  if (isPaused || isOffline) return;
  for (const time of document.querySelectorAll("time.since")) {
    setText(time, duration(Date.now() + clockOffset - Date.parse(time.dateTime)));
  }
}

async function poll() {
  isPolling = true;
  unansweredSince ??= Date.now();
  try {
    const options = { headers: { "pando-version": version }, cache: "no-store", signal: AbortSignal.timeout(TIMEOUT_MS) };
    const response = await fetch(location.href, { ...options, redirect: "manual" });
    const html = await response.text();
    // The login has ended. A proxy may redirect to another origin, which only the page itself can follow.
    if (response.type === "opaqueredirect" || response.status === 401) return location.reload();
    if (!response.headers.has("pando-age")) return;
    unansweredSince = null;
    if (isPaused) return;
    if (response.status === 200) show(html);
    confirmedAt = Date.now() - Number(response.headers.get("pando-age"));
  } catch {
    // The banner says that the node does not answer, and the next poll tries again.
  } finally {
    isPolling = false;
    showAge();
  }
}

function tick() {
  if (document.hidden) return;
  showAge();
  if (!isPaused && !isPolling) poll();
}

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input, select")) return;
  event.preventDefault();
  byId("search")?.focus();
  byId("search")?.select();
});

// A double click must not restart a child twice.
let submittedAt = 0;
document.addEventListener("submit", (event) => {
  if (event.target.method !== "post") return;
  if (Date.now() - submittedAt < TIMEOUT_MS) event.preventDefault();
  else submittedAt = Date.now();
});

// A reload or a bookmark must not report the last action again.
if (byId("receipt")) {
  const address = new URL(location.href);
  address.searchParams.delete("done");
  history.replaceState(history.state, "", address);
}

if (version) {
  byId("live").hidden = false;
  byId("pause").addEventListener("click", () => {
    isPaused = !isPaused;
    history.replaceState({ isPaused }, "");
    tick();
  });
  document.addEventListener("visibilitychange", tick);
  setInterval(tick, POLL_MS);
  showAge();
}
scrollLogToEnd();

// Reads the page again every few seconds, and changes only the nodes that differ. Scroll position,
// selection and input therefore stay. Polling needs no connection of its own, of which a browser
// has only six for a server.

import { create, find } from "./dom.js";

const PAUSE_MS = 2000;
const HIDDEN_PAUSE_MS = 7000;
const TIMEOUT_MS = 8000;

const TIME_FORMAT = new Intl.DateTimeFormat("en-GB", {
  day: "numeric",
  month: "short",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
});

let updatedAt = Date.now();
let hasData = !document.querySelector("#connection p");
let timer = 0;
/** @type {AbortController | undefined} */
let pending;

/** @param {Date} date */
export function formatTime(date) {
  const year = date.getFullYear();
  return TIME_FORMAT.format(date) + (year === new Date().getFullYear() ? "" : ` (${year})`);
}

/** @param {ParentNode} root */
export function localizeTimes(root) {
  for (const time of root.querySelectorAll("time")) {
    time.textContent = formatTime(new Date(time.dateTime));
  }
}

export function startLiveUpdates() {
  if (!find(document, "main", HTMLElement).dataset.refresh) return;
  schedule();
  document.addEventListener("visibilitychange", () => {
    if (!document.hidden) refresh();
  });
}

function schedule() {
  const pause = Number(find(document, "main", HTMLElement).dataset.refresh) || PAUSE_MS;
  clearTimeout(timer);
  timer = setTimeout(refresh, document.hidden ? HIDDEN_PAUSE_MS : pause);
}

/** Reads the page now. An earlier read that is still open would bring older data, and is aborted. */
export async function refresh() {
  clearTimeout(timer);
  pending?.abort();
  const own = new AbortController();
  pending = own;
  const signal = AbortSignal.any([own.signal, AbortSignal.timeout(TIMEOUT_MS)]);
  try {
    const response = await fetch(location.href, { headers: { "spillway-refresh": "1" }, signal });
    apply(response.status, await response.text());
  } catch {
    if (own.signal.aborted) return;
    showBanner("The server does not answer.");
  }
  schedule();
}

/**
 * @param {number} status
 * @param {string} html
 */
function apply(status, html) {
  const fresh = new DOMParser().parseFromString(html, "text/html");
  if (status === 401) {
    const link = create("a", "", "Sign in again.");
    link.href = `/login?${new URLSearchParams({ next: location.pathname + location.search })}`;
    // This tab keeps what the user has typed, and continues by itself.
    link.target = "_blank";
    return showBanner("The session has ended.", link);
  }
  if (!fresh.querySelector("main[data-refresh]")) return showBanner("The server does not answer.");
  if (status >= 500) return showBanner("The site does not answer.");
  // An error page would replace what the user has typed.
  const refusal = fresh.querySelector(".error strong")?.textContent;
  if (status === 403 && refusal && !document.querySelector("main > .narrow")) return showBanner(refusal);
  localizeTimes(fresh);
  const selection = currentSelection();
  for (const selector of ["header", "main"]) {
    update(find(document, selector, HTMLElement), find(fresh, selector, HTMLElement), selection);
  }
  document.title = fresh.title;
  updatedAt = Date.now();
  hasData = true;
  find(document, "#connection", HTMLElement).replaceChildren();
  document.dispatchEvent(new Event("spillway:updated"));
}

/**
 * @param {string} reason
 * @param {...Node} rest
 */
function showBanner(reason, ...rest) {
  const seconds = Math.round((Date.now() - updatedAt) / 1000);
  const age = seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`;
  const text = ` ${reason} ${hasData ? `The data is ${age} old. ` : ""}`;
  const line = create("p", "", create("strong", "", "Not connected."), text, ...rest);
  find(document, "#connection", HTMLElement).replaceChildren(line);
}

/** @returns {Range | undefined} The text that the user has selected. */
function currentSelection() {
  const selection = getSelection();
  return selection && !selection.isCollapsed ? selection.getRangeAt(0) : undefined;
}

/**
 * True for an element whose content belongs to the user or to another script.
 * @param {Element} element
 */
function isKept(element) {
  return element.hasAttribute("data-keep") || element.matches("dialog[open]");
}

/**
 * @param {Element} present
 * @param {Element} fresh
 * @param {Range | undefined} selection
 */
function update(present, fresh, selection) {
  if (isKept(present) || present.isEqualNode(fresh)) return;
  for (const name of present.getAttributeNames()) {
    if (!fresh.hasAttribute(name)) present.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (present.getAttribute(name) !== value) present.setAttribute(name, value);
  }
  updateChildren(present, fresh, selection);
}

/**
 * Children are matched by their id, and otherwise in order.
 * @param {Element} parent
 * @param {Element} fresh
 * @param {Range | undefined} selection
 */
function updateChildren(parent, fresh, selection) {
  const freshIds = new Set([...fresh.children].map((child) => child.id));
  /** @type {Map<string, Element>} */
  const byId = new Map();
  for (const child of [...parent.children].filter((it) => it.id)) {
    if (freshIds.has(child.id)) byId.set(child.id, child);
    else remove(child);
  }
  let next = parent.firstChild;
  for (const wanted of [...fresh.childNodes]) {
    const id = idOf(wanted);
    const match = id ? byId.get(id) : next && !idOf(next) ? next : undefined;
    if (!match || match.nodeName !== wanted.nodeName) {
      parent.insertBefore(wanted, next);
      continue;
    }
    // Moving an element would end its focus and its selection, so the nodes before it go instead.
    while (next && next !== match && !byId.has(idOf(next))) {
      const obsolete = next;
      next = next.nextSibling;
      remove(obsolete);
    }
    if (next === match) next = match.nextSibling;
    else parent.insertBefore(match, next);
    if (match instanceof Element && wanted instanceof Element) update(match, wanted, selection);
    else if (match.nodeValue !== wanted.nodeValue) updateText(match, wanted.nodeValue ?? "", selection);
  }
  while (next) {
    const obsolete = next;
    next = next.nextSibling;
    remove(obsolete);
  }
}

/** @param {Node} node */
function idOf(node) {
  return node instanceof Element ? node.id : "";
}

/** @param {ChildNode} node An open dialog stays until the user closes it. */
function remove(node) {
  if (!(node instanceof Element && node.matches("dialog[open]"))) node.remove();
}

/**
 * Replaces a text, and keeps a selection that reaches into the node.
 * @param {Node} node
 * @param {string} text
 * @param {Range | undefined} selection
 */
function updateText(node, text, selection) {
  const start = selection?.startContainer === node ? selection.startOffset : undefined;
  const end = selection?.endContainer === node ? selection.endOffset : undefined;
  node.nodeValue = text;
  if (start !== undefined) selection?.setStart(node, Math.min(start, text.length));
  if (end !== undefined) selection?.setEnd(node, Math.min(end, text.length));
}

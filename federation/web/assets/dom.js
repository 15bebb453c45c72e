// Helpers for elements and for the HTTP API. No script of the page turns a text into markup.

/**
 * @template {Element} T
 * @param {ParentNode} parent
 * @param {string} selector
 * @param {new () => T} type
 * @returns {T}
 */
export function find(parent, selector, type) {
  const found = parent.querySelector(selector);
  if (found instanceof type) return found;
  throw new Error(`the page lacks ${selector}`);
}

/**
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag
 * @param {string} className
 * @param {...(Node | string)} children
 * @returns {HTMLElementTagNameMap[K]}
 */
export function create(tag, className, ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children);
  return element;
}

/**
 * A text of the site, with its commands as code.
 * @param {string} text
 * @returns {(Node | string)[]}
 */
export function prose(text) {
  return text.split(/`([^`]*)`/).map((part, nth) => (nth % 2 ? create("code", "", part) : part));
}

/** @typedef {{message: string, hint?: string, line?: number, column?: number, problems?: ApiError[]}} ApiError */

/** @param {ApiError} error */
export function errorNote({ message, hint }) {
  const note = create("div", "error", create("p", "", create("strong", "", ...prose(message))));
  if (hint) note.append(create("p", "", ...prose(hint)));
  note.role = "alert";
  return note;
}

/**
 * Sends a change to the API.
 * @param {string} url
 * @param {RequestInit} options
 * @param {string} lostHint What to do if the answer is lost.
 * @param {(url: string, options: RequestInit) => Promise<Response>} send
 * @returns {Promise<{document?: any, error?: ApiError}>}
 */
export async function post(url, options, lostHint, send = fetch) {
  try {
    const response = await send(url, { method: "POST", ...options });
    const body = await response.json();
    if (response.ok) return { document: body };
    const hint = response.status === 401 ? "sign in again in another tab, then repeat this" : body.hint;
    return { error: { ...body, hint } };
  } catch {
    return { error: { message: "Not connected: the server does not answer.", hint: lostHint } };
  }
}

/** An idempotency key. */
export function newKey() {
  return `page-${[...crypto.getRandomValues(new Uint32Array(4))].map((it) => it.toString(16)).join("")}`;
}

/**
 * Shows a token or a key, with a button that copies it.
 * @param {HTMLElement} result
 * @param {string} token
 * @param {string} advice
 */
export function showSecret(result, token, advice) {
  const text = create("pre", "command", token);
  const copy = create("button", "", "Copy");
  copy.type = "button";
  copy.addEventListener("click", async () => {
    getSelection()?.selectAllChildren(text);
    try {
      await navigator.clipboard.writeText(token);
      copy.textContent = "Copied";
    } catch {
      // The clipboard needs HTTPS and a permission.
      copy.textContent = "Selected: press Ctrl+C";
    }
  });
  result.replaceChildren(create("p", "", ...prose(advice)), text, copy);
  copy.focus();
  result.scrollIntoView({ block: "nearest" });
}

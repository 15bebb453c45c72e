// The form that creates a token, and shows its secret once.

import { create, errorNote, find, post, prose } from "./dom.js";
import { refresh } from "./live.js";

/** @param {HTMLFormElement} form */
export function start(form) {
  const result = find(form, "[data-result]", HTMLElement);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    send(form, result);
  });
  // The browser's Back button must not show the secret again.
  addEventListener("pagehide", () => result.replaceChildren());
}

/**
 * @param {HTMLFormElement} form
 * @param {HTMLElement} result
 */
async function send(form, result) {
  const button = find(form, "button.primary", HTMLButtonElement);
  const fields = [...new FormData(form)].map(([name, value]) => [name, String(value).trim()]);
  const body = JSON.stringify(Object.fromEntries(fields));
  const options = { body, headers: { "content-type": "application/json" } };
  const lostHint = "If the token appears in the list, revoke it before you create it again.";
  button.disabled = true;
  const { error, document: created } = await post(form.action, options, lostHint);
  button.disabled = false;
  if (error) {
    result.replaceChildren(errorNote(error));
    button.focus();
    return;
  }
  form.reset();
  showSecret(result, created.token);
  await refresh();
}

/**
 * @param {HTMLElement} result
 * @param {string} token
 */
function showSecret(result, token) {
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
  const advice = prose("Copy the token now: it is not shown again. Set `SPILLWAY_TOKEN` to it.");
  result.replaceChildren(create("p", "", ...advice), text, copy);
  copy.focus();
}

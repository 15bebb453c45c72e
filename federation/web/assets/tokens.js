// The form that creates a token or an endpoint's key, and shows its secret once.

import { errorNote, find, post, showSecret } from "./dom.js";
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
  const body = JSON.stringify(Object.fromEntries(fields.filter(([, value]) => value)));
  const options = { body, headers: { "content-type": "application/json" } };
  const kind = form.dataset.secretKind ?? "";
  const lostHint = `If the ${kind} appears in the list, revoke it before you create it again.`;
  button.disabled = true;
  const { error, document: created } = await post(form.action, options, lostHint);
  button.disabled = false;
  if (error) {
    result.replaceChildren(errorNote(error));
    button.focus();
    return;
  }
  form.reset();
  const subject = created.endpoint ? `${kind} for ${created.endpoint}` : kind;
  const advice = `Copy the ${subject} now: it is not shown again. ${form.dataset.advice}`;
  showSecret(result, created[kind], advice);
  await refresh();
}

// The dialogs that confirm an action, and send it to the HTTP API.

import { errorNote, find, newKey, post } from "./dom.js";
import { refresh } from "./live.js";

/** A rerun that is confirmed again after a lost answer creates no second job. */
let key = newKey();

export function startActions() {
  document.addEventListener("click", ({ target }) => {
    if (!(target instanceof HTMLElement)) return;
    const dialog = document.getElementById(target.dataset.opens ?? "");
    if (dialog instanceof HTMLDialogElement) open(dialog);
    if (target.hasAttribute("data-closes")) target.closest("dialog")?.close();
  });
  document.addEventListener("input", ({ target }) => {
    const form = target instanceof HTMLInputElement ? target.form : null;
    if (form?.hasAttribute("data-action")) showCommand(form);
  });
  document.addEventListener("submit", (event) => {
    const form = event.target;
    if (!(form instanceof HTMLFormElement && form.hasAttribute("data-action"))) return;
    event.preventDefault();
    send(form);
  });
}

/** @param {HTMLDialogElement} dialog */
function open(dialog) {
  showCommand(find(dialog, "form", HTMLFormElement));
  find(dialog, "[data-error]", HTMLElement).replaceChildren();
  key = newKey();
  dialog.showModal();
}

/**
 * @param {HTMLFormElement} form
 * @returns {[string, string][]} The fields that are filled in.
 */
function fields(form) {
  const inputs = [...form.querySelectorAll("input")].filter((input) => input.value.trim());
  return inputs.map((input) => [input.name, input.value.trim()]);
}

/** @param {HTMLFormElement} form */
function showCommand(form) {
  const command = find(form, "[data-command]", HTMLElement);
  const flags = fields(form).map(([name, value]) => ` --${name}='${value.replaceAll("'", "'\\''")}'`);
  command.textContent = command.dataset.command + flags.join("");
}

/** @param {HTMLFormElement} form */
async function send(form) {
  const button = find(form, "button.primary", HTMLButtonElement);
  button.disabled = true;
  const body = JSON.stringify(Object.fromEntries(fields(form)));
  const options = { body, headers: { "content-type": "application/json", "idempotency-key": key } };
  const { error, document: answer } = await post(form.action, options, "It is safe to confirm again.");
  button.disabled = false;
  if (error) {
    find(form, "[data-error]", HTMLElement).replaceChildren(errorNote(error));
    button.focus();
    return;
  }
  form.reset();
  const dialog = form.closest("dialog");
  const holder = dialog?.parentElement;
  dialog?.close();
  if (answer.kind === "JobSubmitted") {
    location.assign(`/jobs/${answer.jobs[0]}`);
    return;
  }
  await refresh();
  // The opposite action has replaced the button that had the focus.
  if (document.activeElement === document.body) holder?.querySelector("button")?.focus();
}

// The dialogs that confirm an action, and send it to the HTTP API.

import { create, errorNote, find, newKey, post, prose, showSecret } from "./dom.js";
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
  find(dialog, "button.primary", HTMLButtonElement).hidden = false;
  dialog.showModal();
}

/**
 * @param {HTMLFormElement} form
 * @returns {[string, string][]} The fields that are sent.
 */
function fields(form) {
  const inputs = [...form.querySelectorAll("input")];
  const switches = inputs.filter((input) => input.type === "checkbox");
  const texts = inputs.filter((it) => it.type === "text" && ("always" in it.dataset || it.value.trim() !== it.defaultValue));
  const selections = [...form.querySelectorAll("select")].filter(
    (select) => "always" in select.dataset || !select.selectedOptions[0]?.defaultSelected,
  );
  return [...switches, ...texts, ...selections].map((field) => [
    field.name,
    field.type === "checkbox" && "checked" in field ? String(field.checked) : field.value.trim() || "none",
  ]);
}

/** @param {HTMLFormElement} form */
function showCommand(form) {
  const command = form.querySelector("[data-command]");
  if (!(command instanceof HTMLElement)) return;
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
  if (answer.token || (answer.kind !== "JobSubmitted" && answer.warnings?.length)) {
    button.hidden = true;
    showOutcome(form, answer);
    return;
  }
  dialog?.close();
  if (answer.kind === "JobSubmitted") {
    location.assign(`/jobs/${answer.jobs[0]}`);
    return;
  }
  await refresh();
  // The opposite action has replaced the button that had the focus.
  if (document.activeElement === document.body) holder?.querySelector("button")?.focus();
}

/**
 * Keeps the dialog open with what the user has to read. The page is read again when it closes.
 * @param {HTMLFormElement} form
 * @param {{token?: string, user?: string, warnings?: string[]}} answer
 */
function showOutcome(form, { token, user, warnings }) {
  const outcome = find(form, "[data-error]", HTMLElement);
  outcome.replaceChildren(create("p", "", "Done."));
  if (token) showSecret(outcome, token, `Give this token to ${user}, who signs in with it. It is not shown again.`);
  outcome.append(...(warnings ?? []).map((text) => create("p", "", "Note: ", ...prose(text))));
  const forget = () => {
    outcome.replaceChildren();
    refresh();
  };
  form.closest("dialog")?.addEventListener("close", forget, { once: true });
}

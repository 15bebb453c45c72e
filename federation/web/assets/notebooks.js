// The form that starts a notebook. The page explains the wait, and then leads to the notebook.

import { create, errorNote, find, post } from "./dom.js";
import { refresh } from "./live.js";

/** The job that this page has started, until it is opened or has ended. */
let awaited = "";

/** @param {HTMLFormElement} form */
export function start(form) {
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    send(form);
  });
  document.addEventListener("click", ({ target }) => {
    if (!(target instanceof HTMLElement && target.dataset.notebook)) return;
    find(form, "#start-name", HTMLInputElement).value = target.dataset.notebook;
    find(form, "#start-account", HTMLInputElement).value = target.dataset.account ?? "";
    fill(form, JSON.parse(target.dataset.fields || "{}"));
  });
  document.addEventListener("spillway:updated", () => openIfReady(form));
  // Before this script runs, a click would send the form to the page itself.
  find(form, "button.primary", HTMLButtonElement).disabled = false;
}

/**
 * Shows the resources of an earlier start, for the user to confirm.
 * @param {HTMLFormElement} form
 * @param {Record<string, unknown>} values
 */
function fill(form, values) {
  for (const [name, value] of Object.entries(values)) {
    const field = form.elements.namedItem(name);
    const text = String([value].flat()[0] ?? "");
    if (field instanceof HTMLInputElement) field.value = text;
    if (field instanceof HTMLSelectElement && [...field.options].some((it) => it.value === text)) field.value = text;
  }
  find(form, "details", HTMLDetailsElement).open = true;
  find(form, "[data-result]", HTMLElement).replaceChildren(create("p", "", "Check these values, then start it."));
  find(form, "button.primary", HTMLButtonElement).focus();
}

/** @param {HTMLFormElement} form */
async function send(form) {
  const result = find(form, "[data-result]", HTMLElement);
  const name = find(form, "#start-name", HTMLInputElement).value.trim();
  const fields = [...new FormData(form)].map(([field, value]) => [field, String(value).trim()]);
  const query = new URLSearchParams(fields.filter(([, value]) => value));
  const url = `/api/v1/notebooks/${encodeURIComponent(name)}/start?${query}`;
  const { error, document: started } = await post(url, {}, "It is safe to start it again.");
  if (error) {
    result.replaceChildren(errorNote(error));
    return;
  }
  awaited = started.job;
  result.replaceChildren(create("p", "", "It opens here when it is ready."));
  if (started.warning) result.append(errorNote({ message: started.warning }));
  await refresh();
}

/** @param {HTMLFormElement} form */
async function openIfReady(form) {
  const job = awaited;
  const card = document.querySelector(`[data-job="${job}"]`);
  const link = card?.querySelector("[data-address]");
  const hasEnded = card?.querySelector("[data-notebook]");
  const isOver = hasEnded || (link && (await isReady(job)));
  if (!isOver || job !== awaited) return;
  awaited = "";
  find(form, "[data-result]", HTMLElement).replaceChildren();
  if (link instanceof HTMLAnchorElement) location.assign(link.href);
}

/** @param {string} job */
async function isReady(job) {
  const response = await fetch(`/api/v1/jobs/${job}/ready`).catch(() => undefined);
  return response?.ok && (await response.json()).ready;
}

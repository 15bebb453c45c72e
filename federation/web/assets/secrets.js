// The form that sets a secret. Its fields have no names, so only this script can send a value.

import { create, errorNote, find, post } from "./dom.js";
import { refresh } from "./live.js";

/** The field shows the stored peers, so emptying it withdraws them. Otherwise it keeps them. */
let showsPeers = false;

/** @param {HTMLFormElement} form */
export function start(form) {
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    save(form);
  });
  document.addEventListener("click", ({ target }) => {
    if (!(target instanceof HTMLElement && target.dataset.secret)) return;
    form.reset();
    field(form, "name").value = target.dataset.secret;
    field(form, "account").value = target.dataset.account ?? "";
    field(form, "share").value = target.dataset.share ?? "";
    showsPeers = true;
    find(form, "textarea", HTMLTextAreaElement).focus();
  });
}

/**
 * @param {HTMLFormElement} form
 * @param {string} name
 */
function field(form, name) {
  return find(form, `#secret-${name}`, HTMLInputElement);
}

/** @param {HTMLFormElement} form */
async function save(form) {
  const result = find(form, "[data-result]", HTMLElement);
  const text = find(form, "textarea", HTMLTextAreaElement).value;
  const file = field(form, "file").files?.[0];
  if (text && file) {
    result.replaceChildren(errorNote({ message: "Enter a value or choose a file, but not both." }));
    return;
  }
  const body = file ?? text;
  const query = new URLSearchParams();
  const account = field(form, "account").value.trim();
  const share = field(form, "share").value.trim();
  if (account) query.set("account", account);
  if (share || showsPeers) query.set("share", share);
  if (!body && query.has("share")) query.set("keep_value", "true");
  const url = `/api/v1/secrets/${encodeURIComponent(field(form, "name").value.trim())}?${query}`;
  const { error, document: secret } = await post(url, { body }, "It is safe to save again.");
  if (error) {
    result.replaceChildren(errorNote(error));
    return;
  }
  form.reset();
  showsPeers = false;
  result.replaceChildren(create("p", "", `${secret.name} of ${secret.account} is stored.`));
  await refresh();
}

// Starts the scripts that the present screen needs.

import { startActions } from "./actions.js";
import { localizeTimes, startLiveUpdates } from "./live.js";
import { startPlots } from "./plot.js";

const YEAR_SECONDS = 365 * 86400;

/** The server reads the cookie, so the next page arrives in the same theme. */
function switchTheme() {
  const root = document.documentElement;
  const isSystemDark = matchMedia("(prefers-color-scheme: dark)").matches;
  const isDark = root.dataset.theme === "dark" || (root.dataset.theme === "auto" && isSystemDark);
  const chosen = isDark ? "light" : "dark";
  root.dataset.theme = (chosen === "dark") === isSystemDark ? "auto" : chosen;
  // biome-ignore lint/suspicious/noDocumentCookie: the Cookie Store API needs HTTPS
  document.cookie = `spillway-theme=${root.dataset.theme}; Path=/; Max-Age=${YEAR_SECONDS}; SameSite=Lax`;
  document.dispatchEvent(new Event("spillway:theme"));
}

/** The scripts of single screens, by the id of their element. */
const MODULES = new Map([
  ["create-key", "./tokens.js"],
  ["create-token", "./tokens.js"],
  ["logs", "./logs.js"],
  ["map", "./map.js"],
  ["previews", "./previews.js"],
  ["set-secret", "./secrets.js"],
  ["start-notebook", "./notebooks.js"],
  ["submit", "./submit.js"],
]);
/** @type {WeakSet<Element>} */
const started = new WeakSet();

/** An element may appear with an update, such as the map with the site's first node. */
async function startModules() {
  for (const [id, path] of MODULES) {
    const element = document.getElementById(id);
    if (!element || started.has(element)) continue;
    started.add(element);
    (await import(path)).start(element);
  }
}

document.addEventListener("click", (event) => {
  if (event.target instanceof Element && event.target.closest("[data-theme-switch]")) switchTheme();
});
document.addEventListener("spillway:updated", startModules);
localizeTimes(document);
startActions();
startPlots();
startLiveUpdates();
startModules();

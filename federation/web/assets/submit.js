// The editor of job files and scripts: its examples, "Check" and "Submit".

import { create, errorNote, find, newKey, post, prose } from "./dom.js";

/** @typedef {{site?: string, constraint: string, change: string}} Reason */

/** A submission that is repeated after a lost answer has the same key, and creates no second job. */
let key = newKey();

/** @param {HTMLElement} form */
export function start(form) {
  const editor = find(form, "textarea", HTMLTextAreaElement);
  form.addEventListener("input", () => {
    key = newKey();
  });
  form.addEventListener("click", ({ target }) => {
    if (!(target instanceof HTMLElement && target.dataset.example)) return;
    editor.focus();
    editor.select();
    // Unlike an assignment, this can be undone.
    if (!document.execCommand("insertText", false, target.dataset.example)) {
      editor.value = target.dataset.example;
    }
    key = newKey();
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    send(form, editor, event.submitter?.getAttribute("value") !== "submit");
  });
}

/**
 * @param {HTMLElement} form
 * @param {HTMLTextAreaElement} editor
 * @param {boolean} isCheck
 */
async function send(form, editor, isCheck) {
  const result = find(form, "[data-result]", HTMLElement);
  const archive = find(form, "[type=file]", HTMLInputElement).files?.[0];
  const body = new FormData();
  // A text field would get CR LF as its line ends.
  body.append("job", new Blob([editor.value]), "job");
  try {
    body.append("options", JSON.stringify(readOptions(form)));
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    result.replaceChildren(errorNote(error));
    result.scrollIntoView({ block: "nearest" });
    return;
  }
  if (archive) body.append("upload", archive);
  const focused = document.activeElement;
  setBusy(form, true);
  result.replaceChildren(create("p", "muted", isCheck ? "Checking…" : "Submitting…"));
  const options = { body, headers: { "idempotency-key": key } };
  const hint = "It is safe to send the same job again: it is submitted at most once.";
  const answer = await post(`/api/v1/jobs?dry_run=${isCheck}`, options, hint);
  setBusy(form, false);
  if (focused instanceof HTMLElement) focused.focus();
  if (answer.error) {
    result.replaceChildren(...(answer.error.problems?.map(withLine) ?? [answer.error]).map(errorNote));
    if (answer.error.line) selectLine(editor, answer.error.line);
  } else if (isCheck) {
    result.replaceChildren(...checkResult(answer.document.status));
  } else {
    showSubmission(result, answer.document);
  }
  result.scrollIntoView({ block: "nearest" });
}

/** @param {HTMLElement} form */
function readOptions(form) {
  return {
    args: words(field(form, "args")),
    env: Object.fromEntries(words(field(form, "env")).map(variable)),
    workdir: field(form, "workdir") || undefined,
    outputs: words(field(form, "outputs")),
    account: field(form, "account") || undefined,
    notify: words(field(form, "notify")),
    utc_offset_seconds: -60 * new Date().getTimezoneOffset(),
  };
}

/**
 * @param {HTMLElement} form
 * @param {string} id
 */
function field(form, id) {
  return find(form, `#${id}`, HTMLInputElement).value.trim();
}

/**
 * Splits a text at the spaces outside of quotes, and removes the quotes. Nothing is expanded.
 * @param {string} text
 */
function words(text) {
  const quoted = /"[^"]*"|'[^']*'/g;
  if (/["']/.test(text.replace(quoted, ""))) throw new SyntaxError(`A quote is not closed in \`${text}\`.`);
  const found = text.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? [];
  return found.map((word) => word.replace(quoted, (part) => part.slice(1, -1)));
}

/** @param {string} word */
function variable(word) {
  const equals = word.indexOf("=");
  if (equals < 1) throw new SyntaxError(`Write the variable \`${word}\` as \`NAME=VALUE\`.`);
  return [word.slice(0, equals), word.slice(equals + 1)];
}

/**
 * @param {HTMLElement} form
 * @param {boolean} isBusy
 */
function setBusy(form, isBusy) {
  for (const button of form.querySelectorAll("button")) button.disabled = isBusy;
}

/**
 * @param {HTMLTextAreaElement} editor
 * @param {number} line From 1.
 */
function selectLine(editor, line) {
  const lines = editor.value.split("\n");
  const begin = lines.slice(0, line - 1).reduce((sum, text) => sum + text.length + 1, 0);
  editor.focus();
  editor.setSelectionRange(begin, begin + (lines[line - 1] ?? "").length);
}

/** @param {import("./dom.js").ApiError} problem */
function withLine(problem) {
  return problem.line ? { ...problem, message: `line ${problem.line}: ${problem.message}` } : problem;
}

/** @param {string[]} texts */
function warningLines(texts) {
  // The editor's text has no file name that the user would know.
  const located = texts.map((text) => text.replace(/^job: /, "").replace(/^job:(?=\d)/, "line "));
  return located.map((text) => create("p", "", create("span", "state testing", "warning"), " ", ...prose(text)));
}

/** @typedef {{gpu_hours: number, eur: number | null}} Cost */

/** @param {Cost | undefined} cost */
function costLines(cost) {
  if (!cost) return [];
  const euros = cost.eur === null ? "" : ` and ${cost.eur} EUR`;
  return [create("p", "", `Highest cost: ${cost.gpu_hours} GPU-hours${euros}`)];
}

/** @param {{sites: Reason[], queue: Reason[], warnings: string[], highest_cost?: Cost}} status */
function checkResult({ sites, queue, warnings, highest_cost: cost }) {
  const reasons = [...sites, ...queue].map(({ site, constraint, change }) => {
    const text = create("dd", "", create("p", "", ...prose(constraint)));
    if (change) text.append(create("p", "muted", "What would change it: ", ...prose(change)));
    return create("div", "", create("dt", "", site ?? "queue"), text);
  });
  const notes = [...costLines(cost), ...warningLines(warnings)];
  return [create("h2", "", "The job is valid."), ...notes, create("dl", "why", ...reasons)];
}

/**
 * Opens the job's page, unless there are warnings to read first.
 * @param {HTMLElement} result
 * @param {{jobs: string[], warnings?: string[]}} submission
 */
function showSubmission(result, { jobs, warnings }) {
  key = newKey();
  const link = create("a", "", "Open the job");
  link.href = `/jobs/${jobs[0]}${jobs.length > 1 ? "%5B*%5D" : ""}`;
  const lines = [create("h2", "", "The job is submitted."), ...warningLines(warnings ?? [])];
  result.replaceChildren(...lines, create("p", "", link));
  if (!warnings?.length) location.assign(link.href);
}

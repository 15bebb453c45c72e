// The form and the editor of job files: "Run again", the examples, "Check" and "Submit".

import { create, errorNote, find, newKey, post, prose } from "./dom.js";
import { changedOptions, fillFields } from "./submit_fields.js";
import { archiveOf, contentBytes, filesText, scriptText, startFiles } from "./submit_files.js";

/** @typedef {{site?: string, constraint: string, change: string}} Reason */

/** A submission that is repeated after a lost answer has the same key, and creates no second job. */
let key = newKey();
/** The key of the last submission. Its job may exist, and then fail a check. */
let sentKey = "";
/** The file name of the script in the form, if it has one. */
let scriptName = "";
/** The language and the text of the earlier job. */
let earlierProgram = "";

/** @param {HTMLElement} form */
export function start(form) {
  const editor = find(form, "#job", HTMLTextAreaElement);
  startFiles(form);
  if (form.dataset.from) fillFrom(form, editor, form.dataset.from);
  form.querySelector("#script")?.addEventListener("change", () => openScript(form, editor));
  const result = find(form, "[data-result]", HTMLElement);
  const introduction = [...result.children];
  form.addEventListener("input", () => {
    key = newKey();
    // The result of a check no longer applies. An error stays while it is being corrected.
    if (result.querySelector(".why")) result.replaceChildren(...introduction);
  });
  form.addEventListener("click", ({ target }) => {
    if (!(target instanceof HTMLElement && target.dataset.example)) return;
    editor.focus();
    editor.select();
    // Unlike an assignment, this can be undone.
    if (!document.execCommand("insertText", false, target.dataset.example)) {
      editor.value = target.dataset.example;
    }
    if ("app" in target.dataset) find(form, "#expose", HTMLInputElement).value ||= "app";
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
 * @param {string} job
 */
async function fillFrom(form, editor, job) {
  const url = `/api/v1/jobs/${encodeURIComponent(job)}/form`;
  const { document: earlier, error } = await post(url, { method: "GET" }, "Reload the page.");
  if (error) return showError(form, error);
  const notes = [create("h2", "", `From ${earlier.name}`)];
  if (earlier.uploaded_files) {
    form.dataset.hasUploads = "true";
    const files = filesText(earlier.uploaded_files, earlier.uploaded_bytes);
    notes.push(create("p", "", `The new job gets the same ${files}, unless you choose others.`));
  }
  if (earlier.jobs > 1) notes.push(create("p", "", `It is an array of ${earlier.jobs} jobs.`));
  if (earlier.has_checkpoint) {
    const advice = "To continue from the last checkpoint, choose “Resume job” on the earlier job’s page.";
    notes.push(create("p", "", `It starts from the beginning. ${advice}`));
  }
  const card = find(form, "[data-earlier]", HTMLElement);
  card.replaceChildren(...notes);
  card.hidden = false;
  find(form, "[data-fields]", HTMLElement).inert = false;
  const language = form.querySelector("#language");
  if (!(language instanceof HTMLSelectElement)) {
    editor.value = earlier.job_file;
    return;
  }
  fillFields(form, earlier);
  find(form, "#app", HTMLDetailsElement).open = earlier.expose !== "";
  setScript(form, editor, earlier.script, earlier.command ?? "");
  earlierProgram = language.value + editor.value;
  if (earlier.command === null) {
    for (const field of [editor, language, find(form, "#script", HTMLInputElement)]) field.disabled = true;
    editor.placeholder = "The command stays. The editor can change it.";
  }
  card.append(
    create("p", "", "Settings that the form does not show stay as they were. The editor can change them."),
    create("details", "", create("summary", "", "All settings"), create("pre", "", earlier.job_file)),
  );
}

/**
 * @param {HTMLElement} form
 * @param {HTMLTextAreaElement} editor
 */
async function openScript(form, editor) {
  const input = find(form, "#script", HTMLInputElement);
  const file = input.files?.[0];
  if (!file) return;
  try {
    setScript(form, editor, file.name, await scriptText(file));
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    showError(form, error);
  }
  // The same file can be opened again after a change.
  input.value = "";
}

/**
 * @param {HTMLElement} form
 * @param {HTMLTextAreaElement} editor
 * @param {string} name
 * @param {string} text
 */
function setScript(form, editor, name, text) {
  scriptName = name;
  editor.value = text;
  find(form, "#language", HTMLSelectElement).value = /\.py$/i.test(name) ? "python" : "shell";
}

/**
 * The name under which a text of the form is sent. The server selects the interpreter by it, unless
 * the text has a `#!` line. A command has no name.
 * @param {string} language
 * @param {string} text
 */
function fileName(language, text) {
  if (text.startsWith("#!")) return scriptName || "script";
  if (language === "python") return /\.py$/i.test(scriptName) ? scriptName : "script.py";
  if (/^((#.*|---)?\n)*(apiVersion|kind):/.test(text)) return "job";
  if (/\.(sh|bash|sbatch|slurm)$/i.test(scriptName)) return scriptName;
  return scriptName && "script.sh";
}

/**
 * @param {HTMLElement} form
 * @param {HTMLTextAreaElement} editor
 * @param {boolean} isCheck A check names only the size of the files.
 */
function requestBody(form, editor, isCheck) {
  const body = new FormData();
  const options = changedOptions(form);
  options.from_job = form.dataset.from || undefined;
  options.keep_top_folder = !find(form, "#enter", HTMLInputElement).checked;
  options.utc_offset_seconds = -60 * new Date().getTimezoneOffset();
  const language = /** @type {HTMLSelectElement | null} */ (form.querySelector("#language"))?.value;
  if (/^\s+#!/.test(editor.value)) editor.value = editor.value.trimStart();
  if (!language || language + editor.value !== earlierProgram) {
    const name = language ? fileName(language, editor.value) : "job";
    // A text field would get CR LF as its line ends.
    if (name) body.append("job", new Blob([editor.value]), name);
    else options.command = editor.value;
  }
  const archive = archiveOf(form);
  if (isCheck) options.upload_bytes = archive && contentBytes(form);
  body.append("options", JSON.stringify(options));
  if (archive && !isCheck) body.append("upload", archive, "upload");
  return body;
}

/**
 * @param {HTMLElement} form
 * @param {HTMLTextAreaElement} editor
 * @param {boolean} isCheck
 */
async function send(form, editor, isCheck) {
  const result = find(form, "[data-result]", HTMLElement);
  /** @type {FormData} */
  let body;
  try {
    body = requestBody(form, editor, isCheck);
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
    return showError(form, error);
  }
  const focused = document.activeElement;
  setBusy(form, true);
  result.replaceChildren(create("p", "muted", isCheck ? "Checking…" : "Submitting…"));
  const progress = create("progress", "");
  progress.ariaLabel = "Upload";
  let hint = "It is safe to send the same job again: it is submitted at most once.";
  if (body.has("upload")) {
    result.append(progress);
    hint += " If a file has changed since you chose it, choose it again.";
  }
  // A mistake in a field must not appear only after the last byte of a long upload.
  const needsCheck = body.has("upload") && key !== sentKey;
  const checked = needsCheck ? await post("/api/v1/jobs?dry_run=true", { body: requestBody(form, editor, true) }, hint) : {};
  if (!(isCheck || checked.error)) sentKey = key;
  const answer = checked.error ? checked : await post(`/api/v1/jobs?dry_run=${isCheck}`, {}, hint, (url) => upload(url, body, progress));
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

/**
 * Unlike `fetch`, this reports how much is sent.
 * @param {string} url
 * @param {FormData} body
 * @param {HTMLProgressElement} progress
 * @returns {Promise<Response>}
 */
function upload(url, body, progress) {
  return new Promise((resolve, reject) => {
    const request = new XMLHttpRequest();
    request.open("POST", url);
    request.setRequestHeader("idempotency-key", key);
    request.upload.addEventListener("progress", ({ loaded, total }) => {
      if (loaded < total) progress.value = loaded / total;
      else progress.removeAttribute("value");
    });
    request.addEventListener("load", () => resolve(new Response(request.response, { status: request.status })));
    request.addEventListener("loadend", reject);
    request.send(body);
  });
}

/**
 * @param {HTMLElement} form
 * @param {import("./dom.js").ApiError} error
 */
function showError(form, error) {
  const result = find(form, "[data-result]", HTMLElement);
  result.replaceChildren(errorNote(error));
  result.scrollIntoView({ block: "nearest" });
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

/** @typedef {{gpu_hours: number, eur: number | null, attempts: number}} Cost */

/** @param {Cost | undefined} cost */
function costLines(cost) {
  if (!cost) return [];
  const euros = cost.eur === null ? "" : ` and ${cost.eur.toFixed(2)} EUR`;
  const attempts = cost.attempts > 1 ? `, if it is started ${cost.attempts} times and runs to its limit each time` : "";
  return [create("p", "", `Highest cost: ${cost.gpu_hours.toFixed(2)} GPU-hours${euros}${attempts}`)];
}

/** @param {{answer: string | null, sites: Reason[], queue: Reason[], warnings: string[], highest_cost?: Cost}} status */
function checkResult({ answer, sites, queue, warnings, highest_cost: cost }) {
  const reasons = [...sites, ...queue].map(({ site, constraint, change }) => {
    const text = create("dd", "", create("p", "", ...prose(constraint)));
    if (change) text.append(create("p", "muted", "What would change it: ", ...prose(change)));
    return create("div", "", create("dt", "", site ?? "queue"), text);
  });
  const notes = [...costLines(cost), ...warningLines(warnings)];
  const heading = answer ? `${answer.charAt(0).toUpperCase()}${answer.slice(1)}.` : "The job is valid.";
  return [create("h2", "", ...prose(heading)), ...notes, create("dl", "why", ...reasons)];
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

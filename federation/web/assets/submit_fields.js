// The fields of a submission as its options. Only changed fields are sent, so that a script's
// directives and an earlier job's settings apply to the others.

/** @param {HTMLElement} form */
function fields(form) {
  const found = [...form.querySelectorAll("[data-option]")];
  return found.filter(
    (it) => it instanceof HTMLInputElement || it instanceof HTMLTextAreaElement || it instanceof HTMLSelectElement,
  );
}

/** @param {HTMLInputElement | HTMLTextAreaElement | HTMLSelectElement} field */
function textOf(field) {
  if (field instanceof HTMLInputElement && field.type === "checkbox") return field.checked ? "true" : "";
  return field.value;
}

/**
 * The values with which the fields were filled, as the browser has normalized them.
 * @type {Map<Element, string>}
 */
const initial = new Map();

/**
 * @param {HTMLElement} form
 * @param {Record<string, any>} options
 */
export function fillFields(form, options) {
  for (const field of fields(form)) {
    const value = options[field.dataset.key ?? field.id] ?? "";
    const kind = field.dataset.option;
    if (kind === "words") field.value = value.map(quoted).join(" ");
    else if (kind === "list") field.value = value.map(quoted).join(", ");
    else if (kind === "variables") field.value = Object.entries(value).map(assignment).join("\n");
    else if (kind === "switch" && field instanceof HTMLInputElement) field.checked = value;
    else field.value = value;
    if (kind === "number" && field instanceof HTMLInputElement) field.placeholder = "as before";
    initial.set(field, textOf(field));
  }
}

/** @param {HTMLElement} form */
export function changedOptions(form) {
  /** @type {Record<string, unknown>} */
  const options = {};
  for (const field of fields(form)) {
    const before = (initial.get(field) ?? "").trim();
    const text = textOf(field).trim();
    if (text === before) continue;
    const key = field.dataset.key ?? field.id;
    const kind = field.dataset.option;
    if (kind === "words") options[key] = words(text);
    else if (kind === "list") options[key] = items(text);
    else if (kind === "variables") options[key] = changedVariables(before, text);
    else if (kind === "number") options[key] = text ? Number(text) : undefined;
    else if (kind === "switch" || kind === "answer") options[key] = text === "true";
    else options[key] = text;
  }
  return options;
}

/**
 * @param {string} before
 * @param {string} after
 */
function changedVariables(before, after) {
  if (/[,;]\s+\w+=/.test(after.replace(/"[^"]*"|'[^']*'/g, "x"))) {
    throw new SyntaxError("Separate variables with spaces or lines only, and quote a value that ends with `,` or `;`.");
  }
  const old = new Map(words(before).map(variable));
  const present = new Map(words(after).map(variable));
  const names = [...old.keys(), ...present.keys()].filter((name) => old.get(name) !== present.get(name));
  return Object.fromEntries(names.map((name) => [name, present.get(name) ?? null]));
}

/**
 * Splits a text at the spaces outside of quotes, and removes the quotes. Nothing is expanded.
 * @param {string} text
 */
function words(text) {
  const quotes = /"[^"]*"|'[^']*'/g;
  if (/["']/.test(text.replace(quotes, ""))) throw new SyntaxError(`A quote is not closed in \`${text}\`.`);
  const found = text.match(/(?:"[^"]*"|'[^']*'|\S)+/g) ?? [];
  return found.map((word) => word.replace(quotes, (part) => part.slice(1, -1)));
}

/**
 * Splits a text at the commas and semicolons outside of quotes. A space may separate two items or
 * belong to one, and a wrong guess would lose a job's results.
 * @param {string} text
 */
function items(text) {
  return (text.match(/(?:"[^"]*"|'[^']*'|[^,;])+/g) ?? []).flatMap((part) => {
    const found = words(part);
    if (found.length > 1) throw new SyntaxError(`Write \`${found.join(", ")}\`, or \`"${found.join(" ")}"\` for one name.`);
    if (/^[^"']*\\/.test(part)) throw new SyntaxError(`Write \`${part.trim()}\` with \`/\` between its folders.`);
    return found;
  });
}

/** @param {string} word */
function quoted(word) {
  return /^[^\s"',;\\]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;
}

/** @param {[string, string]} variable */
function assignment([name, value]) {
  return `${quoted(name)}=${quoted(value)}`;
}

/**
 * @param {string} word
 * @returns {[string, string]}
 */
function variable(word) {
  const equals = word.indexOf("=");
  if (equals < 1) throw new SyntaxError(`Write the variable \`${word}\` as \`NAME=VALUE\`.`);
  return [word.slice(0, equals), word.slice(equals + 1)];
}

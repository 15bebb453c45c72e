// The files of a submission. A folder and single files travel as a tar archive, which refers to them
// without reading them into memory.

import { find } from "./dom.js";

const BLOCK_BYTES = 512;
const NAME_BYTES_MAX = 100;
/** A browser does not tell which files are programs. */
const MODE = "0000755";
/** The page stands still while the browser looks at each file. */
const MANY_FILES = 2000;
const SCRIPT_BYTES_MAX = 128 << 10;
/** The server explains the formats that it does not read. */
const ARCHIVE = /\.(zip|tar|tgz|tar\.\w+|7z|rar)$/i;
const encoder = new TextEncoder();

/** @typedef {{path: string, file: File}} ChosenFile */

/** @type {ChosenFile[]} */
let dropped = [];

/**
 * @param {HTMLElement} form
 * @returns {{files: Map<string, File>, archive?: File, hasGit: boolean}}
 */
function selection(form) {
  const files = new Map();
  let hasGit = false;
  const chosen = [...(find(form, "#folder", HTMLInputElement).files ?? [])].map((file) => ({
    path: file.webkitRelativePath.split("/").slice(1).join("/") || file.name,
    file,
  }));
  const single = [...(find(form, "#upload", HTMLInputElement).files ?? [])].map((file) => ({ path: file.name, file }));
  for (const { path, file } of [...chosen, ...dropped, ...single]) {
    if (path.split("/").includes(".git")) hasGit = true;
    // macOS decomposes the umlauts in names, while scripts have them composed.
    else files.set(path.normalize("NFC"), file);
  }
  const [only] = files.size === 1 && chosen.length === 0 ? files.values() : [];
  return { files, archive: ARCHIVE.test(only?.name ?? "") ? only : undefined, hasGit };
}

/**
 * The files below an entry that was dropped.
 * @param {FileSystemEntry} entry
 * @param {string} path
 * @returns {Promise<ChosenFile[]>}
 */
async function filesBelow(entry, path) {
  if (entry.isFile) {
    const file = await new Promise((resolve, reject) => /** @type {FileSystemFileEntry} */ (entry).file(resolve, reject));
    return [{ path, file }];
  }
  const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader();
  const found = [];
  for (;;) {
    /** @type {FileSystemEntry[]} */
    const children = await new Promise((resolve, reject) => reader.readEntries(resolve, reject));
    if (children.length === 0) return found.flat();
    for (const child of children) found.push(await filesBelow(child, path ? `${path}/${child.name}` : child.name));
  }
}

/**
 * The job starts inside a single folder, as it does in a chosen one.
 * @param {DataTransfer} transfer
 * @returns {Promise<ChosenFile[]>}
 */
async function droppedFiles(transfer) {
  const entries = [...transfer.items].map((item) => item.webkitGetAsEntry()).filter((entry) => entry !== null);
  if (entries.length === 0) return [...transfer.files].map((file) => ({ path: file.name, file }));
  const isOneFolder = entries.length === 1 && entries[0]?.isDirectory;
  return (await Promise.all(entries.map((entry) => filesBelow(entry, isOneFolder ? "" : entry.name)))).flat();
}

/** @param {HTMLElement} form */
export function startFiles(form) {
  form.addEventListener("change", () => describe(form));
  // A file that misses the zone would replace the page.
  for (const type of ["dragover", "drop"]) {
    document.addEventListener(type, (event) => {
      if (event instanceof DragEvent && event.dataTransfer?.types.includes("Files")) event.preventDefault();
    });
  }
  find(form, "[data-drop-zone]", HTMLElement).addEventListener("drop", async ({ dataTransfer }) => {
    if (!dataTransfer) return;
    dropped = dropped.concat(await droppedFiles(dataTransfer));
    form.dispatchEvent(new Event("input"));
    describe(form);
  });
  find(form, "[data-chosen] button", HTMLButtonElement).addEventListener("click", () => {
    dropped = [];
    for (const id of ["#folder", "#upload"]) find(form, id, HTMLInputElement).value = "";
    form.dispatchEvent(new Event("input"));
    describe(form);
  });
  describe(form);
}

/** @param {HTMLElement} form */
function describe(form) {
  const { files, archive, hasGit } = selection(form);
  const isMany = files.size > MANY_FILES;
  const bytes = isMany ? 0 : [...files.values()].reduce((sum, file) => sum + file.size, 0);
  const amount = isMany ? `${files.size} files` : filesText(files.size, bytes);
  const content = archive ? `the content of ${archive.name}` : amount;
  const replaces = form.dataset.hasUploads ? ", in place of the earlier files" : "";
  let text = `The job starts with ${content}${hasGit ? ", without .git" : ""}${replaces}.`;
  if (isMany) text += " A zip file of them is sent faster.";
  if (files.has(".gitignore") || files.has(".spillwayignore")) text += " Ignored files are sent too.";
  if (!archive && [...files.keys()].some((name) => ARCHIVE.test(name))) text += " Archives among them stay packed.";
  find(form, "[data-chosen] span", HTMLElement).textContent = text;
  find(form, "[data-chosen]", HTMLElement).hidden = files.size === 0;
  find(form, ".choice:has(#enter)", HTMLElement).hidden = !/\.zip$/i.test(archive?.name ?? "");
}

/**
 * @param {number} count
 * @param {number} bytes
 */
export function filesText(count, bytes) {
  const power = Math.min(3, Math.floor(Math.log2(bytes || 1) / 10));
  const size = `${Number((bytes / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB"][power]}`;
  return `${count} ${count === 1 ? "file" : "files"} (${size})`;
}

/** @param {HTMLElement} form */
export function contentBytes(form) {
  return [...selection(form).files.values()].reduce((sum, file) => sum + file.size, 0);
}

/** @param {HTMLElement} form */
export function archiveOf(form) {
  const { files, archive } = selection(form);
  if (archive || files.size === 0) return archive;
  const entries = [...files].flatMap(([path, file]) => entry(path, "0", file));
  return new Blob([...entries, new Uint8Array(2 * BLOCK_BYTES)]);
}

/**
 * An entry in the format of GNU tar.
 * @param {string} path
 * @param {string} type
 * @param {Blob} content
 * @returns {BlobPart[]}
 */
function entry(path, type, content) {
  const name = encoder.encode(path);
  const header = new Uint8Array(BLOCK_BYTES);
  header.set(name.subarray(0, NAME_BYTES_MAX));
  header.set(encoder.encode(MODE), 100);
  // The first bit marks a binary size, which may exceed 8 GiB.
  header[124] = 0x80;
  new DataView(header.buffer).setBigUint64(128, BigInt(content.size));
  header.set(encoder.encode(`        ${type}`), 148);
  header.set(encoder.encode("ustar  "), 257);
  const checksum = header.reduce((sum, byte) => sum + byte, 0);
  header.set(encoder.encode(`${checksum.toString(8).padStart(6, "0")}\0`), 148);
  const longName = name.length > NAME_BYTES_MAX ? entry("././@LongLink", "L", new Blob([path, "\0"])) : [];
  return [...longName, header, content, new Uint8Array((BLOCK_BYTES - (content.size % BLOCK_BYTES)) % BLOCK_BYTES)];
}

/**
 * The text of a script in UTF-8, or in UTF-16 as Windows saves it.
 * @param {File} file
 */
export async function scriptText(file) {
  const advice = "Send it with the files, and write a command that runs it.";
  if (file.size > SCRIPT_BYTES_MAX) throw new SyntaxError(`\`${file.name}\` is too large for a script. ${advice}`);
  if (/\.ipynb$/i.test(file.name)) throw new SyntaxError(`\`${file.name}\` is a notebook. Open it in JupyterLab.`);
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = { 254: "utf-16be", 255: "utf-16le" }[bytes[0] ?? 0] ?? "utf-8";
  const text = new TextDecoder(encoding).decode(bytes);
  if (text.includes("\0") || text.includes("\uFFFD")) {
    throw new SyntaxError(`\`${file.name}\` is not a text in UTF-8. Save it with that encoding.`);
  }
  return text;
}

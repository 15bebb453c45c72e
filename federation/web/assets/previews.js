// The beginning of each text among a job's results. It never becomes markup.

const PREVIEW_BYTES = 4096;

/** @param {HTMLElement} previews */
export async function start(previews) {
  for (const element of previews.querySelectorAll("pre")) {
    try {
      const response = await fetch(element.dataset.source ?? "", { headers: { range: `bytes=0-${PREVIEW_BYTES - 1}` } });
      if (!response.ok) throw new Error(response.statusText);
      const bytes = await response.arrayBuffer();
      // As a stream, a character that the range has cut is left out.
      const text = new TextDecoder().decode(bytes, { stream: true });
      element.textContent = bytes.byteLength < PREVIEW_BYTES ? text : `${text}…`;
    } catch {
      element.textContent = "This file cannot be read at present.";
    }
  }
}

// Lists the text of a page that is clipped, overlaps other text, or is broken inside a short word.
// Playwright evaluates this file, and calls its function.

() => {
  const SLACK = 1.5;
  const faults = new Set();

  function isInside(rect, box) {
    return rect.left >= box.left - SLACK && rect.right <= box.right + SLACK;
  }

  /** False for a piece of text that is scrolled out of its pane, or clipped. */
  function checkAncestors(word, rect, element) {
    for (let parent = element; parent !== document.documentElement; parent = parent.parentElement) {
      const box = parent.getBoundingClientRect();
      const { display, overflowY } = getComputedStyle(parent);
      if (display === "inline" || display === "contents") continue;
      if (!isInside(rect, box)) faults.add(`"${word}" leaves its <${parent.localName}> at the side`);
      const isCut = rect.top < box.top - SLACK || rect.bottom > box.bottom + SLACK;
      if (isCut && ["hidden", "clip"].includes(overflowY)) faults.add(`"${word}" is clipped`);
      if (isCut && overflowY !== "visible") return false;
      if (parent.localName === "dialog") break;
    }
    return true;
  }

  function visiblePieces(root) {
    const pieces = [];
    const walker = document.createTreeWalker(root, NodeFilter.SHOW_TEXT);
    const range = document.createRange();
    while (walker.nextNode()) {
      const node = walker.currentNode;
      const element = node.parentElement;
      if (!element.checkVisibility() || element.closest(".skip, textarea, svg")) continue;
      for (const { 0: word, index } of node.data.matchAll(/\S+/g)) {
        range.setStart(node, index);
        range.setEnd(node, index + word.length);
        const rects = [...range.getClientRects()].filter((rect) => rect.width > 0);
        if (rects.length > 1 && /^\w{2,12}$/.test(word)) faults.add(`"${word}" is broken into lines`);
        for (const rect of rects) {
          if (checkAncestors(word, rect, element)) pieces.push({ word, rect });
        }
      }
    }
    return pieces;
  }

  /** A font's box is taller than its letters, so the boxes of adjacent lines may overlap a little. */
  function overlaps(a, b) {
    const width = Math.min(a.right, b.right) - Math.max(a.left, b.left);
    const height = Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top);
    return width > SLACK && height > Math.min(a.height, b.height) / 4;
  }

  function checkPlaceholder(input) {
    const { font, paddingLeft, paddingRight } = getComputedStyle(input);
    const context = document.createElement("canvas").getContext("2d");
    context.font = font || getComputedStyle(document.documentElement).font;
    const space = input.clientWidth - Number.parseFloat(paddingLeft) - Number.parseFloat(paddingRight);
    if (input.checkVisibility() && context.measureText(input.placeholder).width > space + SLACK) {
      faults.add(`the placeholder "${input.placeholder}" is clipped`);
    }
  }

  const { scrollWidth, clientWidth } = document.documentElement;
  if (scrollWidth > clientWidth) faults.add(`the page is ${scrollWidth - clientWidth} pixels too wide`);
  const root = document.querySelector("dialog[open]") ?? document.body;
  const pieces = visiblePieces(root);
  pieces.forEach((first, at) => {
    for (const second of pieces.slice(at + 1)) {
      if (overlaps(first.rect, second.rect)) faults.add(`"${first.word}" overlaps "${second.word}"`);
    }
  });
  root.querySelectorAll("input[placeholder]").forEach(checkPlaceholder);
  return [...faults];
};

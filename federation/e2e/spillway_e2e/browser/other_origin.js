// Requests a URL in each way that a page can, and returns the ways that have succeeded.
async (url) => {
  const add = (tag, properties) => document.body.appendChild(Object.assign(document.createElement(tag), properties));
  const loads = (target) =>
    new Promise((resolve, reject) => Object.assign(target, { onload: resolve, onopen: resolve, onerror: reject }));
  const read = async (options) => {
    if (!(await fetch(url, { credentials: "include", ...options })).ok) throw new Error("unreadable");
  };
  const readFrame = (frame) => loads(frame).then(() => frame.contentWindow.document);
  const target = add("iframe", { name: `form${Math.random()}` });
  add("form", { action: url, method: "post", target: target.name }).submit();
  const ways = {
    form: readFrame(target),
    frame: readFrame(add("iframe", { src: url })),
    get: read({}),
    cached: read({ credentials: "omit", cache: "force-cache" }),
    opaque: read({ mode: "no-cors" }),
    post: read({ method: "POST", mode: "no-cors" }),
    preflighted: read({ method: "POST", headers: { "content-type": "application/json" } }),
    script: loads(add("script", { src: url })),
    socket: loads(new WebSocket(url.replace("http", "ws"))),
  };
  const outcomes = await Promise.allSettled(Object.values(ways));
  return Object.keys(ways).filter((_, index) => outcomes[index].status === "fulfilled");
}

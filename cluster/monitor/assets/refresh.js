// Replaces the contents of the page with the server's current rendering, every two seconds.

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 20000;

/** @returns {Promise<Node[]>} */
async function fetchContent() {
  const request = new AbortController();
  setTimeout(() => request.abort(), TIMEOUT_MS);
  const response = await fetch("content", { signal: request.signal });
  if (!response.ok) throw new Error(`status ${response.status}`);
  const parsed = new DOMParser().parseFromString(await response.text(), "text/html");
  return Array.from(parsed.body.childNodes);
}

/**
 * Whether a replacement would drop the reader's selection or keyboard focus.
 * @param {HTMLElement} main
 * @returns {boolean}
 */
function isInUse(main) {
  return getSelection()?.isCollapsed === false || main.querySelector(":focus-visible") !== null;
}

/** @returns {Promise<void>} */
async function refresh() {
  const main = document.querySelector("main");
  const offline = document.getElementById("offline");
  if (main && offline && !document.hidden) {
    const content = await fetchContent().catch(() => null);
    offline.hidden = content !== null;
    if (content && !isInUse(main)) main.replaceChildren(...content);
  }
  setTimeout(refresh, INTERVAL_MS);
}

setTimeout(refresh, INTERVAL_MS / 2);

// An xterm.js terminal that fills its element.

const SCROLLBACK_LINES = 5000;
/** A WebSocket cannot be slowed down, so output beyond this backlog is dropped. */
const BACKLOG_BYTES_MAX = 4 * 1024 * 1024;
const THEME = {
  background: "#0d1219",
  foreground: "#dbe2ea",
  cursor: "#7ab0ff",
  selectionBackground: "#7ab0ff55",
};

const sheet = new CSSStyleSheet();

/**
 * @param {Libraries["terminal"]} library
 * @param {AbortSignal} signal Disposes of the terminal.
 */
export function createScreen({ FitAddon, Terminal, styles }, signal) {
  if (!document.adoptedStyleSheets.includes(sheet)) {
    sheet.replaceSync(styles);
    document.adoptedStyleSheets.push(sheet);
  }
  const element = document.createElement("div");
  const terminal = new Terminal({
    fontFamily: getComputedStyle(document.documentElement).getPropertyValue("--mono"),
    fontSize: 13,
    minimumContrastRatio: 4.5,
    scrollback: SCROLLBACK_LINES,
    theme: THEME,
    // A container's output must not open pages.
    linkHandler: { activate: () => {} },
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  // The terminal can measure its characters only once it is displayed.
  const observer = new ResizeObserver(() => {
    if (!element.clientWidth) return;
    if (!terminal.element) {
      terminal.open(element);
      terminal.focus();
    }
    requestAnimationFrame(() => signal.aborted || fit.fit());
  });
  observer.observe(element);
  signal.addEventListener("abort", () => {
    observer.disconnect();
    terminal.dispose();
  });
  let backlog = 0;
  let dropping = false;
  /** @param {Uint8Array} bytes */
  function write(bytes) {
    const full = backlog > (dropping ? 0 : BACKLOG_BYTES_MAX);
    if (full && !dropping) terminal.write("\r\n[output skipped]\r\n");
    dropping = full;
    if (full) return;
    backlog += bytes.length;
    terminal.write(bytes, () => (backlog -= bytes.length));
  }
  return { element, terminal, write };
}

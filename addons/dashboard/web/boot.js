// Loads the page's code. Chromium aborts all requests when an address of its machine changes, as when a pod starts
// there, and a module or style sheet that failed once can be loaded again only by reloading.

const ATTEMPTS_KEY = "keelson-load-attempts";
const ATTEMPTS_MAX = 5;

try {
  const { start } = await import("./main.js");
  // Reading the rules of a sheet that failed to load throws or finds none.
  for (const link of document.querySelectorAll("link"))
    if (link.rel === "stylesheet" && !link.sheet?.cssRules.length)
      throw new Error(`cannot load ${link.href}`);
  sessionStorage.removeItem(ATTEMPTS_KEY);
  start();
} catch (error) {
  const attempts = Number(sessionStorage.getItem(ATTEMPTS_KEY)) + 1;
  sessionStorage.setItem(ATTEMPTS_KEY, String(attempts % ATTEMPTS_MAX));
  if (attempts < ATTEMPTS_MAX) setTimeout(() => location.reload(), 200 * attempts);
  else document.body.textContent = `The dashboard could not be loaded: ${error}`;
}

export {};

// Signs the user in, then redraws the page when its address or data changes.

import { ApiError, Client } from "./api/client.js";
import { Cluster } from "./api/cluster.js";
import { Subscriptions } from "./api/subscriptions.js";
import { href, parseRoute } from "./model/route.js";
import { drawDialogs } from "./ui/dialog.js";
import { render } from "./ui/dom.js";
import { handleKey } from "./ui/keyboard.js";
import { applyTheme } from "./ui/theme.js";
import { shell } from "./views/shell.js";
import { signInPage } from "./views/sign-in.js";

/** Session storage belongs to one tab and, unlike a cookie, is not sent to the host's other ports. */
const TOKEN_KEY = "keelson-token";
const NOTICE_KEY = "keelson-notice";
const REDRAW_DELAY_MS = 50;
/** Ages advance at least this often. */
const TICK_MS = 1000;

function showSignIn(error = "") {
  render(document.body, signInPage(error, signIn));
  document.querySelector("input")?.focus();
}

/** @param {string} token */
async function signIn(token) {
  if (!/^[!-~]+$/.test(token)) return showSignIn("A token has only ASCII characters and no spaces.");
  render(document.body, signInPage(""));
  const client = new Client(token);
  try {
    const [user, clusterWide] = await Promise.all([
      client.username(),
      client.allowed({ verb: "list", resource: "pods" }),
    ]);
    sessionStorage.setItem(TOKEN_KEY, token);
    client.onUnauthorized = () => signOut("Your token has expired or was revoked.");
    run(client, user, clusterWide ? "" : homeOf(user));
  } catch (cause) {
    const { code, message } = ApiError.from(cause);
    if (code === 401) sessionStorage.removeItem(TOKEN_KEY);
    showSignIn(code === 401 ? "The cluster did not accept this token." : `Could not sign in: ${message}.`);
  }
}

/**
 * A service account's namespace. `kubeadm dashboard` puts the namespace that it grants at the end of the account's name.
 * @param {string} user
 */
function homeOf(user) {
  const account = /^system:serviceaccount:(?:(?:keelson-sign-in|kube-system):dashboard-[^.]+\.(.+)|([^:]+))/;
  const match = account.exec(user);
  return match?.[1] ?? match?.[2] ?? "default";
}

/** Reloading discards everything that was read with the token. */
function signOut(notice = "") {
  sessionStorage.removeItem(TOKEN_KEY);
  sessionStorage.setItem(NOTICE_KEY, notice);
  location.reload();
}

/** @param {Record<string, string>} changes */
function replaceQuery(changes) {
  const { path, query } = parseRoute(location.hash);
  history.replaceState(null, "", href(path, { ...query, ...changes }));
}

/**
 * @param {Client} client
 * @param {string} user
 * @param {string} home The initial namespace of a user who cannot list all pods; otherwise empty.
 */
function run(client, user, home) {
  let timer = 0;
  let drawMs = 0;
  const subscriptions = new Subscriptions(scheduleDraw);
  const cluster = new Cluster(client, subscriptions);

  // On a busy cluster, drawing takes at most a fifth of the time.
  function scheduleDraw() {
    timer ||= setTimeout(draw, Math.max(REDRAW_DELAY_MS, 4 * drawMs));
  }

  function draw() {
    clearTimeout(timer);
    timer = 0;
    const start = performance.now();
    const route = parseRoute(location.hash);
    const namespace = route.query.namespace || (home && route.path.length === 3 ? route.path[1] : home);
    /** @type {Context["setQuery"]} */
    const setQuery = (changes) => {
      replaceQuery(changes);
      draw();
    };
    const context = { cluster, route, namespace, now: client.now(), setQuery, redraw: draw };
    render(document.body, shell(context, { user, home, signOut }));
    drawDialogs(context);
    subscriptions.sweep();
    document.title = [document.querySelector("h1")?.textContent ?? [], "Keelson"].flat().join(" · ");
    drawMs = performance.now() - start;
  }

  addEventListener("hashchange", () => {
    const previous = document.querySelector("main");
    draw();
    if (!previous?.isConnected) document.querySelector("main")?.focus();
  });
  addEventListener("keydown", handleKey);
  setInterval(() => document.hidden || scheduleDraw(), TICK_MS);
  draw();
}

export function start() {
  applyTheme();
  const storedToken = sessionStorage.getItem(TOKEN_KEY);
  if (storedToken) signIn(storedToken);
  else showSignIn(sessionStorage.getItem(NOTICE_KEY) ?? "");
  sessionStorage.removeItem(NOTICE_KEY);
}

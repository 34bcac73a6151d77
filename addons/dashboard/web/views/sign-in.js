// The sign-in form.

import { h, submitted } from "../ui/dom.js";

/**
 * @param {string} error
 * @param {(token: string) => void} [signIn] Absent while a token is being checked.
 */
export function signInPage(error, signIn) {
  const form =
    signIn &&
    h(
      "form",
      { onsubmit: (event) => signIn(String(submitted(event).get("token")).trim()) },
      h(
        "label",
        {},
        "Bearer token",
        h("input", { name: "token", type: "password", autocomplete: "off", required: true }),
      ),
      error && h("p.callout.bad", { role: "alert" }, error),
      h("button.primary", {}, "Sign in"),
      h(
        "p.muted",
        {},
        "The dashboard can do only what your token allows. To get one, run this on a control node:",
      ),
      h("code", {}, "kubeadm dashboard --role cluster-admin"),
    );
  return h(
    "main.sign-in.card",
    {},
    h("h1.brand", {}, h("img", { src: "icon.svg", alt: "" }), "Keelson"),
    form ?? h("p.muted", {}, "Signing in…"),
  );
}

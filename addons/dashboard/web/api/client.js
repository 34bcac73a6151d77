// HTTP requests to the API server, with the user's token.

import { parseJson, toJson } from "../model/json.js";

const REQUEST_TIMEOUT_MS = 30_000;
const ATTEMPTS = 4;
const RETRY_STEP_MS = 100;
export const WRITE_OPTIONS = { fieldManager: "keelson-dashboard", fieldValidation: "Strict" };

/**
 * Whether the browser lost the connection. Chromium drops all of them whenever an address of its machine changes.
 * @param {unknown} error
 */
export function isInterruption(error) {
  return error instanceof TypeError;
}

export class ApiError extends Error {
  /**
   * @param {number} code The HTTP status, or 0 if there was no usable response.
   * @param {string} message
   * @param {{ reason: string, field: string, message: string }[]} causes
   */
  constructor(code, message, causes = []) {
    super(message);
    this.causes = causes;
    this.code = code;
  }

  /** @param {unknown} error */
  static from(error) {
    return error instanceof ApiError ? error : new ApiError(0, "the connection was lost or timed out");
  }

  /** Whether a prompt retry may succeed. */
  get transient() {
    return this.code === 0 || this.code === 410 || this.code === 429 || this.code >= 500;
  }
}

export class Client {
  #token;
  #clockOffsetMs = 0;
  /** Called when the API server rejects the token. */
  onUnauthorized = () => {};

  /** @param {string} token */
  constructor(token) {
    this.#token = token;
  }

  /** The server's time, so that ages and lease expiry do not depend on the browser's clock. */
  now() {
    return Date.now() + this.#clockOffsetMs;
  }

  /**
   * Sends a request and throws unless it succeeds. The timeout includes the body; 0 disables it.
   * @param {string} path
   * @param {RequestInit & { timeoutMs?: number }} options
   */
  async fetch(path, { timeoutMs = REQUEST_TIMEOUT_MS, signal, headers, ...options } = {}) {
    const signals = [signal ?? [], timeoutMs ? AbortSignal.timeout(timeoutMs) : []].flat();
    const response = await fetch(`kubernetes${path}`, {
      ...options,
      headers: { Accept: "application/json, */*", ...headers, Authorization: `Bearer ${this.#token}` },
      signal: AbortSignal.any(signals),
      cache: "no-store",
      redirect: "error",
    });
    // The header has a resolution of one second, so small differences are noise.
    const offset = Date.parse(response.headers.get("Date") ?? "") - Date.now();
    if (Math.abs(offset - this.#clockOffsetMs) > 3000) this.#clockOffsetMs = offset;
    if (response.ok) return response;
    if (response.status === 401) this.onUnauthorized();
    const isStatus = response.headers.get("Content-Type")?.includes("json");
    const { message, details } = isStatus
      ? await response.json()
      : { message: await response.text(), details: {} };
    throw new ApiError(response.status, String(message || `HTTP status ${response.status}`), details?.causes);
  }

  /**
   * Reads a whole response. An interrupted request is repeated, unless `once` says that this could do harm.
   * @param {string} method
   * @param {string} path
   * @param {{ body?: object, type?: string, accept?: string, signal?: AbortSignal, once?: boolean }} options
   */
  async request(method, path, { body, type, accept, signal, once } = {}) {
    const defaultType = method === "PATCH" ? "application/merge-patch+json" : "application/json";
    const headers = {
      ...(accept && { Accept: accept }),
      ...(body && { "Content-Type": type ?? defaultType }),
    };
    for (let attempt = 1; ; attempt++) {
      try {
        const response = await this.fetch(path, { method, headers, signal, body: body && toJson(body) });
        const quoted = (response.headers.get("Warning") ?? "").matchAll(/"((?:[^"\\]|\\.)*)"/g);
        const warnings = [...quoted].map(([, text]) => text.replace(/\\(.)/g, "$1"));
        return { text: await response.text(), warnings };
      } catch (error) {
        if (once || attempt === ATTEMPTS || !isInterruption(error)) throw error;
        await new Promise((resolve) => setTimeout(resolve, RETRY_STEP_MS * attempt));
      }
    }
  }

  /**
   * @param {string} path
   * @param {AbortSignal} [signal]
   * @param {string} [accept]
   */
  async get(path, signal, accept) {
    return parseJson((await this.request("GET", path, { signal, accept })).text);
  }

  /**
   * Sends a request that is safe to repeat.
   * @param {"POST" | "PATCH" | "DELETE"} method
   * @param {string} path
   * @param {object} body
   * @param {string} [type]
   */
  async send(method, path, body, type) {
    return JSON.parse((await this.request(method, path, { body, type })).text);
  }

  /**
   * Opens a WebSocket. The token travels as a subprotocol, because URLs are logged.
   * @param {string} path
   * @param {string} protocol
   */
  socket(path, protocol) {
    const token = btoa(this.#token).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
    const url = new URL(`kubernetes${path}`, location.href).href.replace(/^http/, "ws");
    const socket = new WebSocket(url, [protocol, `base64url.bearer.authorization.k8s.io.${token}`]);
    socket.binaryType = "arraybuffer";
    return socket;
  }

  /** @returns {Promise<string>} */
  async username() {
    const apiVersion = "authentication.k8s.io/v1";
    const review = await this.send("POST", `/apis/${apiVersion}/selfsubjectreviews`, {
      apiVersion,
      kind: "SelfSubjectReview",
    });
    return review.status.userInfo.username;
  }

  /**
   * @param {import("kubernetes-types/authorization/v1").ResourceAttributes} resourceAttributes
   * @returns {Promise<boolean>}
   */
  async allowed(resourceAttributes) {
    const apiVersion = "authorization.k8s.io/v1";
    const body = { apiVersion, kind: "SelfSubjectAccessReview", spec: { resourceAttributes } };
    return (await this.send("POST", `/apis/${apiVersion}/selfsubjectaccessreviews`, body)).status.allowed;
  }

  /**
   * Whether the user may create or change anything in the namespace, as far as the API server can list their rights.
   * @param {string} namespace
   * @returns {Promise<boolean>}
   */
  async mayWrite(namespace) {
    const apiVersion = "authorization.k8s.io/v1";
    const body = { apiVersion, kind: "SelfSubjectRulesReview", spec: { namespace } };
    /** @type {{ status: { incomplete: boolean, resourceRules?: { verbs: string[] }[] } }} */
    const { status } = await this.send("POST", `/apis/${apiVersion}/selfsubjectrulesreviews`, body);
    const rules = status.resourceRules ?? [];
    return status.incomplete || rules.some(({ verbs }) => verbs.includes("patch") || verbs.includes("*"));
  }
}

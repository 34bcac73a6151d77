// HTTP requests to the API server, with the user's token.

const REQUEST_TIMEOUT_MS = 30_000;

export class ApiError extends Error {
  /**
   * @param {number} code The HTTP status, or 0 if there was no usable response.
   * @param {string} message
   */
  constructor(code, message) {
    super(message);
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
    const message = isStatus ? (await response.json()).message : await response.text();
    throw new ApiError(response.status, message || `HTTP status ${response.status}`);
  }

  /**
   * @param {string} path
   * @param {AbortSignal} signal
   */
  async get(path, signal) {
    return (await this.fetch(path, { signal })).json();
  }

  /**
   * @param {"POST" | "PATCH"} method
   * @param {string} path
   * @param {object} body
   */
  async send(method, path, body) {
    const headers = {
      "Content-Type": method === "PATCH" ? "application/merge-patch+json" : "application/json",
    };
    return (await this.fetch(path, { method, headers, body: JSON.stringify(body) })).json();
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
}

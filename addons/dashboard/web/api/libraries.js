// Loads the vendored bundles when they are first needed.

const ATTEMPTS = 4;

/** @type {Partial<Libraries>} */
const loaded = {};
let failures = 0;

/**
 * @template {keyof Libraries} N
 * @param {N} name
 * @returns {Promise<Libraries[N]>}
 */
export async function loadLibrary(name) {
  for (let attempt = 1; ; attempt++) {
    try {
      // Browsers remember a failed import by its URL.
      const library = loaded[name] ?? (await import(`../vendor/${name}.js${failures ? `?${failures}` : ""}`));
      return (loaded[name] = library);
    } catch (error) {
      failures++;
      if (attempt === ATTEMPTS) throw error;
      await new Promise((resolve) => setTimeout(resolve, 200 * attempt));
    }
  }
}

// Numbers, durations and YAML as they are displayed.

/** @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 120) return `${seconds}s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)}m`;
  return seconds < 48 * 3600 ? `${Math.floor(seconds / 3600)}h` : `${Math.floor(seconds / 86400)}d`;
}

/** @param {number} value */
export function count(value) {
  return value.toLocaleString("en-US");
}

/**
 * @param {keyof Usage} metric
 * @param {number} value
 */
export function amount(metric, value) {
  if (metric === "cpu") {
    if (value > 0 && value < 0.001) return "<1m";
    return value < 1 ? `${Math.round(value * 1000)}m` : `${value.toFixed(2)} cores`;
  }
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${Number((value / 1024 ** power).toFixed(1))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

/**
 * Removes `metadata.managedFields` from the API server's YAML, as kubectl does by default.
 * @param {string} yaml
 */
export function withoutManagedFields(yaml) {
  return yaml.replace(/^(metadata:\n(?:(?: .*)?\n)*?) {2}managedFields:\n(?: {2}[- ].*\n)*/m, "$1");
}

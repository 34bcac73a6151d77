// CPU and memory usage: quantities, totals and recent history.

export const HISTORY_MS = 60 * 60_000;
const SERIES_MAX = 100;
/** Samples further apart than this are not joined by a line. Browsers poll once a minute in hidden tabs. */
const GAP_MS = 90_000;

/** Parses a Kubernetes quantity. A missing or malformed one counts as 0. */
export function parseQuantity(text = "") {
  const match = /^([+-]?[\d.]+(?:[eE][+-]?\d+)?)(?:([KMGTPE])i|([numkMGTPE]))?$/.exec(text);
  if (!match) return 0;
  const [, number, binary, decimal = " "] = match;
  if (binary) return Number(number) * 1024 ** " KMGTPE".indexOf(binary);
  const power = "num kMGTPE".indexOf(decimal) - 3;
  return power < 0 ? Number(number) / 1000 ** -power : Number(number) * 1000 ** power;
}

/**
 * @param {Record<string, string> | undefined} quantities
 * @returns {Usage}
 */
export function parseUsage(quantities) {
  return { cpu: parseQuantity(quantities?.cpu), memory: parseQuantity(quantities?.memory) };
}

/** @param {Usage[]} usages */
export function sum(usages) {
  return usages.reduce((a, b) => ({ cpu: a.cpu + b.cpu, memory: a.memory + b.memory }), {
    cpu: 0,
    memory: 0,
  });
}

/** @param {KubeObject} object */
export function qualifiedName({ metadata }) {
  return metadata.namespace ? `${metadata.namespace}/${metadata.name}` : metadata.name;
}

/** @param {Metrics[]} items */
export function usageByName(items) {
  return new Map(
    items.map((item) => [
      qualifiedName(item),
      sum((item.containers ?? [item]).map(({ usage }) => parseUsage(usage))),
    ]),
  );
}

/**
 * Splits samples where measurements are missing.
 * @param {Sample[]} samples
 */
export function segments(samples) {
  /** @type {Sample[][]} */
  const runs = [];
  samples.forEach((sample, index) => {
    if (index === 0 || sample.time - samples[index - 1].time > GAP_MS) runs.push([]);
    runs[runs.length - 1].push(sample);
  });
  return runs;
}

/**
 * The metrics add-on's history, continued with the page's own samples.
 * @param {Sample[]} recorded
 * @param {Sample[]} own
 */
export function continued(recorded, own) {
  const end = recorded.at(-1)?.time ?? -Infinity;
  return [...recorded, ...own.filter(({ time }) => time > end)];
}

/** The samples of the most recently viewed graphs. Other metrics servers have only current values. */
export class History {
  /** @type {Map<string, Sample[]>} */
  #series = new Map();

  /**
   * Appends a sample and returns the series.
   * @param {string} key
   * @param {Sample} sample
   */
  add(key, sample) {
    const recent = this.#series
      .get(key)
      ?.filter(({ time }) => time < sample.time && sample.time - time <= HISTORY_MS);
    const samples = [...(recent ?? []), sample];
    this.#series.delete(key);
    this.#series.set(key, samples);
    const [oldest] = this.#series.keys();
    if (this.#series.size > SERIES_MAX) this.#series.delete(oldest);
    return samples;
  }
}

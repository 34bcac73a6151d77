// Reads the fields that differ between events written through `v1` and `events.k8s.io/v1`.

/** @param {KubeEvent} event */
export function firstSeen(event) {
  return Date.parse(event.firstTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp);
}

/** @param {KubeEvent} event */
export function lastSeen(event) {
  const time = event.series?.lastObservedTime ?? event.lastTimestamp;
  return time ? Date.parse(time) : firstSeen(event);
}

/** @param {KubeEvent} event */
export function occurrences(event) {
  return event.series?.count ?? event.count ?? 1;
}

/** @param {KubeEvent} event */
export function reporter(event) {
  return event.source?.component || event.reportingComponent || "";
}

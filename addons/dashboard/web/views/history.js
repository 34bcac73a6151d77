// A workload's History tab: its revisions, what each would change, and rolling back.

import { age } from "../model/columns.js";
import { diff } from "../model/manifest.js";
import { objectPath, selectedBy } from "../model/resources.js";
import { planUndo, rolloutHistory } from "../model/rollout.js";
import { href } from "../model/route.js";
import { qualifiedName } from "../model/usage.js";
import { confirmAction } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { table } from "../ui/table.js";
import { card, diffView, loaded, placeholder } from "../ui/widgets.js";

/** @import { Revision } from "../model/rollout.js" */

/**
 * @param {Context} context
 * @param {Workload} workload
 * @param {Kind} kind
 */
export function historyTab(context, workload, kind) {
  const { cluster, route } = context;
  const records = cluster.watch(
    kind.id === "deployments" ? "replicasets" : "controllerrevisions",
    selectedBy(workload),
  );
  const mayUndo = cluster.may("patch", kind, workload.metadata);
  return loaded(records, (records) => {
    const all = rolloutHistory(workload, records);
    if (all.length === 0) return h("div.card", {}, placeholder("No revision yet"));
    const [current, ...earlier] = all;
    const compared = earlier.find(({ number }) => String(number) === route.query.revision) ?? earlier.at(0);
    /** @type {Columns<Revision>} */
    const columns = {
      Revision: (revision) => ({
        text: `Revision ${revision.number}`,
        href:
          revision === current
            ? undefined
            : href(route.path, { tab: "history", revision: String(revision.number) }),
      }),
      Images: images,
      Cause: ({ cause }) => cause,
      Created: ({ metadata }) => age(metadata.creationTimestamp),
      "": (revision) =>
        revision === current
          ? { text: "Current", tone: "good" }
          : { text: "", content: mayUndo ? undoButton(context, workload, kind, revision) : " " },
    };
    const changes =
      compared &&
      card(
        `What a rollback to revision ${compared.number} changes`,
        loaded(cluster.library("editor"), (library) => {
          const key = `diff ${current.metadata.uid} ${compared.metadata.uid}`;
          return diffView(cluster.state(key, () => diff(library, current.template, compared.template)));
        }),
      );
    return [card("Revisions", table(context, columns, all)), changes];
  });
}

/** @param {Revision} revision */
function images({ template }) {
  const containers = template.spec?.containers;
  return Array.isArray(containers) ? containers.map((container) => container?.image).join(", ") : "";
}

/**
 * @param {Context} context
 * @param {Workload} workload
 * @param {Kind} kind
 * @param {Revision} revision
 */
function undoButton({ cluster }, workload, kind, revision) {
  const paused = "paused" in workload.spec && workload.spec.paused;
  const onclick = () =>
    confirmAction({
      title: `Roll back ${kind.kind} ${qualifiedName(workload)}`,
      label: "Roll back",
      body: h("p", {}, `Its pods get the template of revision ${revision.number}, with ${images(revision)}.`),
      run: () =>
        cluster.client.send(
          "PATCH",
          objectPath(kind, workload),
          planUndo(workload, revision),
          "application/json-patch+json",
        ),
    });
  return h("button", { disabled: paused, title: paused && "Resume the rollout first", onclick }, "Roll back");
}

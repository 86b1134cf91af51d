// The view Dask: what each machine offers, and the clusters that it works for. `gossamer dask` prints the same.

import { useLive } from "./api.js";
import { count, counted, sum } from "./format.js";
import { Badge, Card, Empty, Heading, Live, LongTable, Notice, Tiles } from "./parts.js";
import { html } from "./preact.js";
import { link } from "./route.js";

export const DASK_AGENT = "gossamer.dask";

/** In the units of Dask's own messages, and of `gossamer dask`. */
function memory(bytes) {
  if (bytes == null) return "–";
  const [unit, name] = [[2 ** 40, "TiB"], [2 ** 30, "GiB"]].find(([each]) => bytes >= each) ?? [2 ** 20, "MiB"];
  return `${(bytes / unit).toFixed(1)} ${name}`;
}

const resourcesOf = ({ resources }) => Object.entries(resources).map(([name, amount]) => `${name}=${amount}`).join(", ");

const clustersOf = ({ clusters }) =>
  clusters.length
    ? clusters.map(({ caller, workers }) => html`<div><bdi>${caller}</bdi> (${workers ? counted(workers, "worker") : "starting"})</div>`)
    : "–";

const COLUMNS = [
  ["Machine", ({ id, label }) => html`<a href=${link("mesh", { node: id })}><bdi>${label}</bdi></a>`, "first"],
  ["Address", ({ address }) => address ?? "–", "wide"],
  ["State", ({ state }) => html`<${Badge} state=${state} />`],
  ["Cores", ({ cores }) => count(cores), "number"],
  ["Memory", ({ memory_bytes }) => memory(memory_bytes), "wide number"],
  ["Resources", (machine) => html`<bdi>${resourcesOf(machine) || "–"}</bdi>`, "wide"],
  ["Python", ({ python }) => html`<bdi>${python ?? "–"}</bdi>`, "wide"],
  ["Dask", ({ dask }) => html`<bdi>${dask ?? "–"}</bdi>`, "wide"],
  ["Clusters", clustersOf],
];

function Machines({ machines }) {
  if (!machines.length) {
    return html`<${Card}>
      <${Empty} title="No machine offers Dask workers">Start <code>gossamer run gossamer.dask --paired</code> on each.<//>
    <//>`;
  }
  const usable = machines.filter(({ state }) => state !== "unusable");
  const workers = machines.flatMap(({ clusters }) => clusters.map((cluster) => cluster.workers));
  return html`<${Tiles} items=${[
      ["Machines", count(machines.length)],
      ["Usable cores", count(sum(usable.map(({ cores }) => cores)))],
      ["Usable memory", memory(sum(usable.map(({ memory_bytes }) => memory_bytes)))],
      ["Workers running", count(sum(workers))],
    ]} />
    <${Card} id="dask-machines"><${LongTable} first=${100} columns=${COLUMNS} rows=${machines} keyOf=${({ id }) => id} /><//>
    ${machines.filter(({ problem }) => problem).map(
      ({ id, label, problem }) => html`<${Notice} key=${id}><b><bdi>${label}</bdi>:</b> <bdi>${problem}</bdi><//>`,
    )}
    <p class="hint">
      Versions are compared with the Python of this page's node. For the progress of a job, open <code>cluster.dashboard_link</code> on its caller.
    </p>`;
}

export function Dask() {
  const machines = useLive("dask-machines", {}, 3000);
  return html`<${Heading} title="Dask" />
    <${Live} of=${machines}>${(found) => html`<${Machines} machines=${found} />`}<//>`;
}

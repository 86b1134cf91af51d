// The parts of the view State beside the spaces: linearizable keys, and blobs.

import { useLive } from "./api.js";
import { bytes, counted } from "./format.js";
import { Card, Empty, Heading, Live, More, Search, Table, Tabs } from "./parts.js";
import { html, useState } from "./preact.js";
import { link } from "./route.js";

const FIRST = 50;
const BLOBS_EVERY_MS = 30_000; // each member reads its whole list

export const StateHeading = ({ view }) =>
  html`<${Heading} title="State">
    <${Tabs} label="Kind of state" items=${[["state", "Spaces"], ["tables", "Tables"], ["kv", "Keys"], ["blobs", "Blobs"]]
      .map(([name, title]) => [title, link(name), name === view])} />
  <//>`;

export function Keys({ query: { store = "" } }) {
  const [limit, setLimit] = useState(FIRST);
  const [prefix, setPrefix] = useState("");
  const found = useLive("kv-keys", { store, prefix, limit }, 5000);
  return html`<${StateHeading} view="kv" />
    <${Card} id="kv" title=${store} aside=${html`<${Search} label="Key begins with" value=${prefix} onSearch=${setPrefix} />`}>
      <${Live} of=${found}>
        ${({ rows, has_more }) => rows.length
          ? html`<${Table} rows=${rows} keyOf=${(row) => `${row.store}\0${row.key}`} columns=${[
                ["Store", (row) => html`<a href=${link("kv", { store: row.store })}>${row.store}</a>`, "tight"],
                ["Key", ({ key }) => html`<bdi>${key}</bdi>`],
                ["Value", ({ value }) => html`<code>${value}</code>`, "rest whole"],
                ["Version", ({ version }) => String(version), "wide number"],
              ]} />
              ${has_more && html`<${More} shown=${limit} onMore=${setLimit} hasFilter />`}`
          : html`<${Empty} title="No keys">Write one with <code>gossamer kv put</code>.<//>`}
      <//>
    <//>`;
}

export function Blobs() {
  const [limit, setLimit] = useState(FIRST);
  const found = useLive("largest-blobs", { limit }, BLOBS_EVERY_MS);
  return html`<${StateHeading} view="blobs" />
    <${Card} id="blobs">
      <${Live} of=${found}>
        ${({ rows, count, bytes: total }) => rows.length
          ? html`<${Table} rows=${rows} keyOf=${({ namespace, ref }) => namespace + ref} columns=${[
                ["Blob", ({ ref, namespace }) => html`<code>${ref}</code> ${namespace !== "default" && html`<span class="tag">${namespace}</span>`}`],
                ["Size", (blob) => bytes(blob.bytes), "number"],
              ]} />
              ${count > rows.length && html`<${More} shown=${limit} onMore=${setLimit} />`}
              <footer class="more">${counted(count, "blob")} with ${bytes(total)} on the members that answer</footer>`
          : html`<${Empty} title="No blobs">Store a file with <code>gossamer blob put</code>.<//>`}
      <//>
    <//>`;
}

// The view State: the spaces of this node, their values and their conflicts.

import { useLive } from "./api.js";
import { bytes, count, json } from "./format.js";
import { Card, Empty, Heading, Live, More, Notice, Search, Table, Tiles, Value } from "./parts.js";
import { html, useState } from "./preact.js";
import { link } from "./route.js";
import { StateHeading } from "./stores.js";

const FIRST = 50;
const EVERY_MS = 3000;
const LARGE_EVERY_MS = 60_000; // measuring a large space, or reading a large value, holds up its node

const conflictsOf = (space) =>
  space.conflicts ? html`<span class="badge warn">${count(space.conflicts)}</span>` : count(space.conflicts);

const noteOf = (holder) => (holder.state !== "alive" ? holder.state : holder.ready ? "" : "fetching");

const holdersOf = (role) => (space) =>
  space.holders
    .filter((each) => each.role === role)
    .map((each, at) => html`${at ? ", " : ""}<bdi>${each.name}</bdi>${noteOf(each) && ` (${noteOf(each)})`}`);

const JOIN_STATES = {
  fetching: "fetching",
  waiting: "interrupted; it resumes by itself",
  merging: "merging",
  "disk full": "the disk is full; free space, and it resumes",
};

const progressOf = (join) =>
  html`<progress max=${join.total_bytes || 1} value=${join.bytes} aria-label=${`Progress of ${join.space}`}></progress>`;

const Joins = ({ joins }) =>
  html`<${Card} title="Being fetched" id="joins" aside="A space shows its new values once all have arrived">
    <${Table} rows=${joins} keyOf=${(each) => each.space} columns=${[
      ["Space", (each) => each.space],
      ["From", (each) => html`<bdi>${each.source}</bdi>`, "wide"],
      ["Progress", progressOf, "wide"],
      ["Arrived", (each) => (each.source ? `${bytes(each.bytes)} of ${bytes(each.total_bytes)}` : ""), "number"],
      ["State", (each) => JOIN_STATES[each.state] ?? each.state],
    ]} />
  <//>`;

export function Spaces() {
  const [limit, setLimit] = useState(FIRST);
  const found = useLive("spaces", { limit }, EVERY_MS);
  return html`<${StateHeading} view="state" />
    ${found.data?.joins && html`<${Joins} joins=${found.data.joins} />`}
    <${Card} id="spaces">
      <${Live} of=${found}>
        ${({ spaces, has_more, partial }) =>
          spaces.length
            ? html`<${Table} rows=${spaces} keyOf=${(each) => each.name} columns=${[
                  ["Space", (each) => html`<a href=${link("space", { name: each.name })}>${each.name}</a>`],
                  ["Keys", (each) => count(each.keys), "number"],
                  ["Size", (each) => (each.bytes == null ? "not measured" : bytes(each.bytes)), "number"],
                  ["Operations", (each) => count(each.operations), "wide number"],
                  ["Writers", (each) => count(each.writers), "wide number"],
                  ["Conflicts", conflictsOf, "number"],
                ]} />
                ${has_more && html`<${More} shown=${limit} onMore=${setLimit} />`}`
            : html`<${Empty} title=${partial ? "This node holds no space" : "No shared state yet"}>Write a value: <code>gossamer put greeting hello</code><//>`}
      <//>
    <//>
    ${found.data?.partial &&
    html`<${Card} title="Spaces on some members" id="holders">
      <${Table} rows=${found.data.partial} keyOf=${(each) => each.name} columns=${[
        ["Space", (each) => each.name],
        ["Kept by", holdersOf("keeper")],
        ["Also on", holdersOf("user")],
        ["Replicas", (each) => count(each.replicas), "number"],
      ]} />
    <//>`}`;
}

function OneValue({ query, isLarge }) {
  const found = useLive("space-value", { space: query.name, key: query.key.slice(1) }, isLarge ? LARGE_EVERY_MS : EVERY_MS);
  return html`<${Card} title=${query.key.slice(1) || '""'} id="value"
    aside=${html`<a href=${link("space", { ...query, key: "" })}>Close</a>`}>
    <${Live} of=${found}>
      ${({ value, is_cut }) => html`<div class="body">
        <${Value} text=${value} />
        ${is_cut && html`<p class="hint">This is its beginning. <code>gossamer get</code> prints all of it.</p>`}
      </div>`}
    <//>
  <//>`;
}

const Conflicts = ({ space }) =>
  html`<${Card} title="Conflicts" id="conflicts"
    aside=${space.conflicts > space.conflict_rows.length && `the first ${space.conflict_rows.length}`}>
    <${Table} rows=${space.conflict_rows} keyOf=${(each) => json(each.path)} columns=${[
      ["Place", (each) => each.path.join(" › ")],
      ["Types", (each) => each.types.join(", "), "wide"],
      ["Visible value", (each) => html`<code>${each.shown}</code>`],
      ["Written concurrently", (each) => each.others.map((other) => html`<div><code>${other}</code></div>`)],
    ]} />
    <footer class="more">The next write to a place replaces all of its values.</footer>
  <//>`;

export function Space({ query }) {
  const [search, setSearch] = useState("");
  const [limit, setLimit] = useState(FIRST);
  const [measure, setMeasure] = useState(false);
  const found = useLive("space-content", { space: query.name, search, limit, measure }, measure ? LARGE_EVERY_MS : EVERY_MS);
  const onSearch = (text) => (setMeasure(false), setSearch(text)); // or each letter would measure again
  const preview = (row) => ("value" in row ? html`<code>${row.value}${row.is_cut && " …"}</code>` : "open it to read");
  // The slash lets the empty key have an address too.
  const keyLink = ({ key }) => html`<a href=${link("space", { ...query, key: `/${key}` })} onClick=${() => scrollTo(0, 0)}>${key || '""'}</a>`;
  return html`<${Heading} title=${query.name ?? ""} above=${{ href: link("state"), text: "State" }} />
    <${Live} of=${found}>
      ${(space) => html`<${Tiles} items=${[
          ["Keys", count(space.keys)],
          ["Size", bytes(space.bytes)],
          ["Operations", count(space.operations)],
          ["Writers", count(space.writers)],
          ["Conflicts", count(space.conflicts), space.conflicts ? "warn" : ""],
        ]} />
        ${space.bytes == null &&
        html`<${Notice}>
          This space may be large, and its node does nothing else while it finds sizes and conflicts.
          ${" "}<button onClick=${() => setMeasure(true)}>Measure it</button>
        <//>`}
        ${query.key &&
        html`<${OneValue} key=${query.key} query=${query}
          isLarge=${!space.rows.some((row) => `/${row.key}` === query.key && "value" in row)} />`}
        ${space.conflicts > 0 && html`<${Conflicts} space=${space} />`}
        <${Card} title="Values" id="values" aside=${html`<${Search} label="Filter keys" value=${search} onSearch=${onSearch} />`}>
          ${space.rows.length
            ? html`<${Table} rows=${space.rows} keyOf=${(row) => row.key} columns=${[
                ["Key", keyLink, "first"],
                ["Type", (row) => row.type && html`<span class="tag">${row.type}</span>`, "wide tight"],
                ["Value", preview, "rest"],
                ["Elements", (row) => count(row.elements), "wide number"],
                ["Size", (row) => bytes(row.bytes), "wide number"],
              ]} />`
            : html`<${Empty} title=${search ? "No key matches" : "This space is empty"} />`}
          ${space.has_more && html`<${More} shown=${limit} onMore=${setLimit} hasFilter />`}
        <//>`}
    <//>`;
}

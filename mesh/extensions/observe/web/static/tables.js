// The view Tables: the records of a table, and a query in SQL that follows their changes.

import { useLive, useWatched } from "./api.js";
import { count, counted } from "./format.js";
import { Card, Empty, Live, LongTable, Notice, ROWS_MAX, Table } from "./parts.js";
import { html, useEffect, useState } from "./preact.js";
import { go, link } from "./route.js";
import { StateHeading } from "./stores.js";

const PAGE = 100; // rows
const EVERY_MS = 3000;
const COUNT_EVERY_MS = 10_000;
const SPACES_EVERY_MS = 30_000; // the node measures its spaces for this answer

/** The pause before a request is repeated that reads `records`. It changes seldom, since a change repeats the request. */
const pauseFor = (records, leastMs) => Math.max(leastMs, 10 ** Math.floor(Math.log10(records || 1)) / 2);

const quoted = (name) => `"${name.replaceAll('"', '""')}"`;

const Cell = ({ text }) => (text === null ? html`<span class="null">NULL</span>` : html`<bdi>${text}</bdi>`);

/** Moves through `total` rows, which may not be counted yet. The shown ones follow the first `offset`. */
function Pages({ offset, shown, total, hasMore, onOffset }) {
  const last = Math.max(0, Math.ceil((total ?? 0) / PAGE) - 1) * PAGE;
  const button = (text, to, isPossible) => html`<button disabled=${!isPossible} onClick=${() => onOffset(to)}>${text}</button>`;
  return (offset > 0 || hasMore) && html`<nav class="pages" aria-label="Pages">
    ${button("First", 0, offset > 0)}${button("Previous", offset - PAGE, offset > 0)}
    <span>${shown ? `${count(offset + 1)} to ${count(offset + shown)}` : "Beyond the end"}${total != null && ` of ${count(total)}`}</span>
    ${button("Next", offset + PAGE, hasMore)}${button("Last", last, hasMore && last > offset)}
  </nav>`;
}

function Grid({ columns, rows, has_more, hidden_columns, offset, total, onOffset }) {
  const numbered = rows.map((cells, at) => ({ cells, at }));
  return html`<${Pages} offset=${offset} shown=${rows.length} total=${total} hasMore=${has_more} onOffset=${onOffset} />
    <div class="grid-of-values">
      <${Table} rows=${numbered} keyOf=${(row) => row.at} columns=${columns.map(({ name, is_number }, at) => [
        html`<bdi>${name}</bdi>`,
        ({ cells }) => html`<${Cell} text=${cells[at]} />`,
        is_number ? "number" : null,
      ])} />
    </div>
    ${hidden_columns > 0 && html`<footer class="more">Not shown: ${counted(hidden_columns, "further column")}.</footer>`}`;
}

function Records({ space, table }) {
  const [offset, setOffset] = useState(0);
  const found = useLive("table-records", { space, table, offset, limit: PAGE }, pauseFor(offset, EVERY_MS));
  const [countEveryMs, setCountEveryMs] = useState(COUNT_EVERY_MS);
  const all = useLive(found.data?.has_more || offset > 0 ? "table-count" : null, { space, table }, countEveryMs);
  useEffect(() => setCountEveryMs(pauseFor(all.data, COUNT_EVERY_MS)), [all.data]);
  const { rows, has_more, offset: first } = found.data ?? {};
  const total = rows && !has_more && (rows.length || !first) ? first + rows.length : all.data;
  const aside = total > 0 && `${counted(total, "record")}, as stored, in the order of their ids`;
  return html`<${Card} title=${table} id="records" aside=${aside}>
    <${Live} of=${found}>
      ${(grid) => rows.length || first
        ? html`<${Grid} ...${grid} total=${total} onOffset=${setOffset} />`
        : html`<${Empty} title="This table has no records" />`}
    <//>
  <//>`;
}

function Result({ space, statement, isStrict }) {
  const [offset, setOffset] = useState(0);
  const found = useWatched("sql-preview", { space, statement, is_strict: isStrict, offset, limit: PAGE });
  const state = found.error ? "stopped" : "live";
  return html`<${Card} title="Result" id="result"
    aside=${found.data && html`${counted(found.data.count, "row")} <span class="badge ${found.error ? "bad" : "good"}">${state}</span>`}>
    <${Live} of=${found}>
      ${(grid) => html`${grid.warnings.map((text) => html`<${Notice}>${text}.<//>`)}
        <${Grid} ...${grid} total=${grid.count} onOffset=${setOffset} />
        ${!grid.count && html`<${Empty} title="No rows">They appear here as soon as there are some.<//>`}`}
    <//>
  <//>`;
}

function Editor({ statement, example, isStrict, onRun, onStrict }) {
  const [text, setText] = useState(statement);
  useEffect(() => void (statement && setText(statement)), [statement]); // the browser's Back shows an earlier one
  function run(event) {
    event.preventDefault();
    if (!text.trim()) setText(example);
    onRun(text.trim() || example);
  }
  const onKeyDown = (event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && run(event);
  return html`<form class="card body" id="query" onSubmit=${run}>
    <textarea class="json" aria-label="SQL" placeholder=${example} value=${text} spellcheck="false" autocapitalize="off"
      onInput=${(event) => setText(event.target.value)} onKeyDown=${onKeyDown}></textarea>
    <div class="buttons">
      <button class="primary">Run</button>
      <label><input type="checkbox" checked=${!isStrict} onChange=${(event) => onStrict(!event.target.checked)} /> Read invalid values as NULL</label>
      <span class="hint">A SELECT in the dialect of SQLite. Ctrl+Enter runs it.</span>
    </div>
  </form>`;
}

function NoModel({ table }) {
  return html`<${Card} title="SQL needs a model" id="no-model">
    <div class="body">
      <p>This node has no model for <bdi>${table}</bdi>, since no program has used that table here.</p>
      <p class="hint">Serve this page from the data directory of your app, which remembers its tables. Or let a client of this node query the table once.</p>
    </div>
  <//>`;
}

function TableList({ space, tables, current }) {
  const columnsOf = ({ columns }) =>
    columns
      ? html`<code class="brief">${columns.join(", ")}</code>`
      : html`<span class="hint">This node has no model for it.</span>`;
  const nameOf = ({ key }) => html`<a href=${link("tables", { space, table: key })} aria-current=${key === current ? "true" : null}>${key}</a>`;
  return html`<${LongTable} rows=${tables} first=${8} keyOf=${(table) => table.key}
    columns=${[["Table", nameOf, "first"], ["Columns in SQL", columnsOf]]} />`;
}

function SpaceChoice({ space }) {
  const { data } = useLive("spaces", { limit: ROWS_MAX }, SPACES_EVERY_MS);
  const names = [...new Set([space, ...(data?.spaces ?? []).map((each) => each.name)])].sort();
  return html`<select aria-label="Space" value=${space} onChange=${(event) => go("tables", { space: event.target.value })}>
    ${names.map((name) => html`<option value=${name}>${name}</option>`)}
  </select>`;
}

export function Tables({ query: { space = "main", table, sql = "" } }) {
  const found = useLive("space-tables", { space }, EVERY_MS);
  const [runs, setRuns] = useState(0); // the same statement runs again after an error
  const [isStrict, setStrict] = useState(true);
  const known = found.data?.tables ?? [];
  const subject = table ? known.find(({ key }) => key === table) : (known.find(({ columns }) => columns) ?? known[0]);
  const lacksModel = subject?.columns === null;
  const example = subject?.columns ? `SELECT count(*) AS records FROM ${quoted(subject.key)}` : "SELECT 1";
  function onRun(statement) {
    setRuns(runs + 1);
    go("tables", { space, sql: statement });
  }
  return html`<${StateHeading} view="tables" />
    <${Card} title="Tables" id="tables" aside=${html`Space <${SpaceChoice} space=${space} />`}>
      <${Live} of=${found}>
        ${({ tables }) => tables.length
          ? html`<${TableList} space=${space} tables=${tables} current=${table} />`
          : html`<${Empty} title="This space has no tables">Open one with <code>node.table()</code> or <code>client.table()</code>.<//>`}
      <//>
    <//>
    ${lacksModel && html`<${NoModel} table=${subject.key} />`}
    ${(!lacksModel || sql) && html`<${Editor} statement=${sql} example=${example} isStrict=${isStrict} onRun=${onRun} onStrict=${setStrict} />`}
    ${sql && html`<${Result} key=${`result ${runs} ${isStrict} ${sql}`} space=${space} statement=${sql} isStrict=${isStrict} />`}
    ${table && html`<${Records} key=${`records ${table}`} space=${space} table=${table} />`}`;
}

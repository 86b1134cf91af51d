// The view History: finished tasks and calls from the archive, and one such task with its events.

import { now, useLive } from "./api.js";
import { counted, duration, moment } from "./format.js";
import { Badge, Card, ENDED, Empty, Facts, Heading, Live, LongTable, Missing, More, Table, Tabs, Value, When } from "./parts.js";
import { html, useMemo, useState } from "./preact.js";
import { go, link } from "./route.js";
import { GoTo } from "./tasks.js";

const FIRST = 50;
const LIST_EVERY_MS = 5000; // each request reads the archives of all members
const TASK_EVERY_MS = 60_000;
const RUNS_MAX = 20; // tasks whose ids have one beginning
const EVENTS_MAX = 1000;
const SINCE = new Map([["1h", 36e5], ["1d", 864e5], ["7d", 6048e5], ["30d", 2592e6]]);

const took = (task) => duration(Math.max(0, task.ended_ms - task.submitted_ms));
const namespaceOf = (row) => row.namespace !== "default" && html` <span class="tag">${row.namespace}</span>`;

const STATE = ["State", (row) => html`<${Badge} state=${row.state} />`, "tight"];
const ERROR = ["Error", (row) => html`<span class="error">${row.error}</span>`, "wide rest"];
const NODE = ["Node", (row) => row.node, "wide"];
const WHEN = ["Ended", (row) => html`<${When} ms=${row.ended_ms} />`, "number"];

const TASKS = [
  STATE,
  ["Task", (task) => html`<a href=${link("archived", { id: task.id })}>${task.name}</a>${namespaceOf(task)}`],
  ["Id", (task) => html`<code>${task.id.slice(0, 10)}</code>`, "wide tight"],
  ERROR, NODE, WHEN,
  ["Took", took, "wide number"],
];

const CALLS = [
  STATE,
  ["Call", (call) => html`${call.agent} · ${call.name}${namespaceOf(call)}`],
  ERROR,
  ["Caller", (call) => call.caller, "wide"],
  NODE, WHEN,
  ["Took", (call) => duration(call.duration_ms), "wide number"],
];

const EVENTS = [
  ["#", (event) => event.seq, "number tight"],
  STATE,
  [
    "Detail",
    (event) => html`<bdi>${event.question ?? event.text}</bdi> ${event.value !== null && html`<code>${event.value}</code>`}`,
    "rest",
  ],
  NODE,
  ["Took", (event) => event.duration_ms !== null && duration(event.duration_ms), "wide number"],
  ["Time", (event) => moment(event.at_ms), "wide number"],
];

const Silent = ({ of }) => html`<${Missing} members=${of.silent}>What is archived only there is not shown.<//>`;

function Filters({ query, states }) {
  const change = (event) => go("history", { ...query, [event.target.name]: event.target.value.trim() });
  const kinds = [["", "Tasks"], ["call", "Calls"]];
  return html`<div class="filters">
    <${Tabs} label="Kind"
      items=${kinds.map(([kind, title]) => [title, link("history", { since: query.since, kind }), kind === (query.kind ?? "")])} />
    <select name="state" aria-label="State" value=${query.state ?? ""} onChange=${change}>
      <option value="">Any state</option>
      ${states.map((each) => html`<option value=${each}>${each}</option>`)}
    </select>
    <select name="since" aria-label="Ended" value=${query.since ?? ""} onChange=${change}>
      <option value="">Any time</option>
      ${[...SINCE.keys()].map((each) => html`<option value=${each}>Last ${each}</option>`)}
    </select>
    <input key=${query.name} name="name" aria-label="Exact name" placeholder="Exact name" type="search"
      defaultValue=${query.name ?? ""} onChange=${change} />
  </div>`;
}

function Nothing({ query, kind, archives }) {
  if (!archives) {
    return html`<${Empty} title="No member keeps an archive">
      Start one with a data directory, or with <code>--archive URL</code>.
    <//>`;
  }
  if (query.name || query.state || query.since) {
    return html`<${Empty} title="No ${kind} matches"><a href=${link("history", { kind: query.kind })}>Clear the filters</a><//>`;
  }
  return kind === "call"
    ? html`<${Empty} title="No calls are archived">Start the nodes of the agents with <code>--archive-calls</code>.<//>`
    : html`<${Empty} title="No task has ended yet">Open tasks are under <a href=${link("tasks")}>Tasks</a>.<//>`;
}

function List({ query, kind }) {
  const [limit, setLimit] = useState(FIRST);
  const minute = Math.floor(now() / 60_000);
  const since_ms = useMemo(() => (SINCE.has(query.since) ? Math.round(now() - SINCE.get(query.since)) : 0), [query.since, minute]);
  const states = query.state ? [query.state] : [];
  const list = useLive("history", { kind, name: query.name, states, since_ms, limit, is_brief: true }, LIST_EVERY_MS);
  return html`<${Live} of=${list}>
    ${(found) => html`<div aria-busy=${list.isLoading}>
      <${Silent} of=${found} />
      ${found.rows.length
        ? html`<${Table} columns=${kind === "call" ? CALLS : TASKS} rows=${found.rows} keyOf=${(row) => row.row_id} />`
        : html`<${Nothing} query=${query} kind=${kind} archives=${found.archives} />`}
      ${found.next
        ? html`<${More} shown=${limit} onMore=${setLimit} hasFilter />`
        : found.rows.length > 0 && html`<footer class="more">${counted(found.rows.length, kind)}</footer>`}
    </div>`}
  <//>`;
}

export function History({ query }) {
  const kind = query.kind === "call" ? "call" : "task";
  return html`<${Heading} title="History"><${GoTo} view="archived" label="Id of a task, or its beginning" /><//>
    <${Filters} query=${query} states=${kind === "call" ? ["completed", "failed"] : ENDED} />
    <${Card} id="archive"><${List} key=${kind} query=${query} kind=${kind} /><//>`;
}

function Events({ task }) {
  const list = useLive("history", { kind: "event", id: task.id, limit: EVENTS_MAX }, TASK_EVERY_MS);
  const own = (found) => found.rows.filter((each) => each.row_id.startsWith(`${task.row_id}/`)).sort((a, b) => a.seq - b.seq);
  return html`<${Card} title="Events" id="events">
    <${Live} of=${list}>
      ${(found) => html`<${LongTable} columns=${EVENTS} rows=${own(found)} first=${FIRST} keyOf=${(event) => event.seq} />
        ${found.next && html`<footer class="more">These are the last ones. <code>gossamer history ${task.id}</code> prints all.</footer>`}
        ${task.omitted_entries > 0 && html`<footer class="more">Later events of this long task were not archived.</footer>`}`}
    <//>
  <//>`;
}

const Run = ({ task }) =>
  html`<${Card} id="task">
      <${Facts} items=${[
        ["Id", html`<code>${task.id}</code>`],
        ["Submitted", html`${moment(task.submitted_ms)}${task.by && html` by <bdi>${task.by}</bdi>`}`],
        ["Ended", html`<${When} ms=${task.ended_ms} />`],
        ["Took", took(task)],
        ["Node", task.node],
        ["Failed attempts", task.attempts],
        ["Namespace", task.namespace !== "default" && task.namespace],
        ["Version", task.version],
        ["Parent", task.parent && html`<a href=${link("archived", { id: task.parent })}><code>${task.parent}</code></a>`],
      ]} />
    <//>
    <div class="halves">
      <${Card} title="Arguments" id="arguments"><div class="body"><${Value} text=${task.arguments} /></div><//>
      ${task.state === "completed"
        ? html`<${Card} title="Result" id="result"><div class="body"><${Value} text=${task.result} /></div><//>`
        : html`<${Card} title="Error" id="error">
            <div class="body"><p class="error">${task.error || task.state}</p>${task.traceback && html`<${Value} text=${task.traceback} />`}</div>
          <//>`}
    </div>
    <${Events} task=${task} />`;

/** A key that is used again gives the same id, so one id may have several runs. */
export function Archived({ query }) {
  const list = useLive("history", { id: query.id, limit: RUNS_MAX }, TASK_EVERY_MS);
  const rows = list.data?.rows ?? [];
  const [task] = rows.every((each) => each.id === rows[0].id) ? rows : [];
  return html`<${Heading} title=${task?.name ?? "Archived task"} badge=${task?.state} above=${{ href: link("history"), text: "History" }} />
    <${Live} of=${list}>
      ${(found) => html`<${Silent} of=${found} />
        ${task
          ? rows.map((each) => html`<${Run} key=${each.row_id} task=${each} />`)
          : html`<${Card} id="archive">
              ${rows.length
                ? html`<${Table} columns=${TASKS} rows=${rows} keyOf=${(row) => row.row_id} />`
                : html`<${Empty} title="The archive has no such task">
                    It may not have ended: <a href=${link("task", { id: query.id })}>look under Tasks</a>.
                  <//>`}
            <//>`}`}
    <//>`;
}

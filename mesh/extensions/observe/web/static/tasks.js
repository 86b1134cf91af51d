// The view Tasks: a list with filters.

import { SubmitTask } from "./agents.js";
import { Session, now, useLive } from "./api.js";
import { Batch } from "./batch.js";
import { counted, duration, percent } from "./format.js";
import { Badge, Card, ENDED, Empty, Heading, Live, Missing, More, Table, Tabs, When, WriteButton } from "./parts.js";
import { html, useContext, useMemo, useState } from "./preact.js";
import { go, link } from "./route.js";

const FIRST = 50;
const [EVERY_MS, SEARCH_EVERY_MS] = [2000, 30_000]; // a search by key or argument reads many tasks
const GROUP_FILTERS = new Map([["open", { is_open: true }], ["held", { is_held: true }]]);
const GROUPS = [["", "All"], ["open", "Open"], ["held", "Held"], ["failed", "Failed"], ["completed", "Completed"]];
const STATES = ["pending", "processing", "waiting_input", "scheduled", "paused", "retrying", "recovering", ...ENDED];
const SINCE = new Map([["15m", 9e5], ["1h", 36e5], ["1d", 864e5], ["7d", 6048e5]]);

export const Progress = ({ share }) =>
  html`<progress max="1" value=${share} aria-label="Progress" title=${percent(share)} />`;

function Detail({ task }) {
  if (task.error) return html`<span class="error">${task.error}</span>`;
  if (task.question && !task.held) return task.question;
  if (task.reason) return [task.reason, task.text].filter(Boolean).join(" · ");
  return !ENDED.includes(task.state) && html`${task.progress > 0 && html`<${Progress} share=${task.progress} />`} ${task.text}`;
}

const COLUMNS = [
  ["State", (task) => html`<${Badge} state=${task.held ? "held" : task.state} />`, "tight"],
  [
    "Task",
    (task) => html`<a href=${link("task", { id: task.id })}>${task.name}</a>
      ${task.namespace !== "default" && html` <span class="tag">${task.namespace}</span>`}
      ${task.parent && html` <span class="tag">child</span>`}
      ${task.cancel_requested && html` <span class="badge warn">cancel requested</span>`}
      ${task.provisional && html` <span class="tag">provisional</span>`}
      <div class="narrow hint"><${When} ms=${task.at_ms} /><div class="brief"><${Detail} task=${task} /></div></div>`,
    "subject",
  ],
  ["Id", (task) => html`<code>${task.id.slice(0, 10)}</code>`, "wide tight"],
  ["Detail", (task) => html`<div class="brief"><${Detail} task=${task} /></div>`, "wide rest whole"],
  ["Node", (task) => task.node, "wide"],
  ["Submitted", (task) => html`<${When} ms=${task.at_ms} />`, "wide number"],
  ["Took", (task) => duration(task.ended_ms && Math.max(0, task.ended_ms - task.at_ms)), "wide number"],
];

function Filters({ query, tasks }) {
  const change = (event) => go("tasks", { ...query, [event.target.name]: event.target.value.trim() });
  const text = (name, label) => html`<input key=${query[name]} name=${name} aria-label=${label} placeholder=${label}
      list="known-${name}" defaultValue=${query[name] ?? ""} onChange=${change} type="search" />
    <datalist id="known-${name}">
      ${[...new Set(tasks.map((each) => each[name]).filter(Boolean))].sort().map((each) => html`<option value=${each} />`)}
    </datalist>`;
  return html`<div class="filters">
    <${Tabs} label="State"
      items=${GROUPS.map(([state, title]) => [title, link("tasks", { ...query, state }), state === (query.state ?? "")])} />
    <select name="state" aria-label="State" value=${STATES.includes(query.state) ? query.state : ""} onChange=${change}>
      <option value="">Any state</option>
      ${STATES.map((each) => html`<option value=${each}>${each.replace("_", " ")}</option>`)}
    </select>
    <select name="since" aria-label="Submitted" value=${query.since ?? ""} onChange=${change}>
      <option value="">Any time</option>
      ${[...SINCE.keys()].map((each) => html`<option value=${each}>Last ${each}</option>`)}
    </select>
    ${text("name", "Exact name")} ${text("namespace", "Namespace")} ${text("key", "Exact key")} ${text("argument", "In arguments")}
  </div>`;
}

/** Opens `view` for an id that a person enters. */
export function GoTo({ view, label }) {
  function submit(event) {
    event.preventDefault();
    const id = event.target.elements.wanted.value.trim();
    go(view, { id });
  }
  return html`<form class="inline" onSubmit=${submit}>
    <input name="wanted" required aria-label=${label} placeholder=${label} />
    <button>Open</button>
  </form>`;
}

/** The column with a checkbox for each of `tasks`. `selected` is a set of ids. */
function selectionColumn(tasks, selected, onSelect) {
  function box(label, ids) {
    const toggle = ({ target }) => onSelect(new Set(target.checked ? [...selected, ...ids] : [...selected].filter((id) => !ids.includes(id))));
    return html`<input type="checkbox" aria-label=${label} checked=${ids.every((id) => selected.has(id))} onChange=${toggle} />`;
  }
  return [box("Select all that are shown", tasks.map(({ id }) => id)), (task) => box(`Select ${task.name} ${task.id}`, [task.id]), "tight"];
}

export function Tasks({ query }) {
  const [limit, setLimit] = useState(FIRST);
  const minute = Math.floor(now() / 60_000);
  const since_ms = useMemo(() => SINCE.has(query.since) ? Math.round(now() - SINCE.get(query.since)) : null, [query.since, minute]);
  const { may_write } = useContext(Session);
  const [selected, setSelected] = useState(new Set());
  const [isSubmitting, setSubmitting] = useState(false);
  const { name, namespace, state, key, argument } = query;
  const filters = { name, namespace, key, argument, since_ms, ...(GROUP_FILTERS.get(state) ?? { state }) };
  const list = useLive("task-list", { ...filters, limit }, key || argument ? SEARCH_EVERY_MS : EVERY_MS);
  const shown = list.data?.tasks ?? [];
  const columns = may_write ? [selectionColumn(shown, selected, setSelected), ...COLUMNS] : COLUMNS;
  return html`<${Heading} title="Tasks">
      <${GoTo} view="task" label="Id or key" />
      <${WriteButton} kind=${isSubmitting ? null : "primary"} onClick=${() => setSubmitting(!isSubmitting)}>
        ${isSubmitting ? "Close the form" : "Submit a task…"}
      <//>
    <//>
    ${isSubmitting && html`<${SubmitTask} />`}
    <${Filters} query=${query} tasks=${shown} />
    ${may_write && html`<${Batch} tasks=${shown.filter(({ id }) => selected.has(id))} onDone=${() => setSelected(new Set())} />`}
    <${Card} id="tasks">
      <${Live} of=${list}>
        ${({ tasks, silent, has_more, searched }) => html`<div aria-busy=${list.isLoading}>
          <${Missing} members=${silent}>Tasks that are kept only there are not listed.<//>
          ${searched && html`<p class="missing">Only the newest ${counted(searched, "task")} were searched. Add another filter.</p>`}
          ${tasks.length
            ? html`<${Table} columns=${columns} rows=${tasks} keyOf=${(task) => task.id} />`
            : Object.values(filters).some(Boolean)
              ? html`<${Empty} title="No task matches"><a href=${link("tasks")}>Clear the filters</a><//>`
              : html`<${Empty} title="No tasks yet">Submit one ${may_write && "above, or "}with <code>gossamer task submit</code>.<//>`}
          ${has_more
            ? html`<${More} shown=${limit} onMore=${setLimit} hasFilter />`
            : tasks.length > 0 && html`<footer class="more">${counted(tasks.length, "task")}</footer>`}
        </div>`}
      <//>
    <//>`;
}

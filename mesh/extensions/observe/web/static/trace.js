// The view Traces: the latest ones, and the tree of one with the spans that the members still have.

import { useLive } from "./api.js";
import { counted, duration, json, moment } from "./format.js";
import { Badge, Card, Empty, Facts, Heading, Live, Missing, Table, Tabs, Value, When } from "./parts.js";
import { html, useState } from "./preact.js";
import { link } from "./route.js";
import { GoTo } from "./tasks.js";
import { Waterfall } from "./waterfall.js";

const [FIRST, LISTED_MAX] = [50, 200];

const ms = (from, to) => Number(BigInt(to) - BigInt(from)) / 1e6;
const taskOf = (span) => span.attributes["gossamer.task.id"];

/** The node sends each span before its children. */
function rowsOf(spans) {
  const depths = new Map();
  for (const span of spans) depths.set(span.span_id, (depths.get(span.parent_id) ?? -1) + 1);
  return spans.map((span) => ({
    key: span.span_id,
    name: span.name,
    node: span.node,
    depth: depths.get(span.span_id),
    isOpen: "gossamer.open" in span.attributes,
    tone: span.error ? "bad" : "busy",
    start: ms(spans[0].start_ns, span.start_ns),
    length: Math.max(0, ms(span.start_ns, span.end_ns)),
    note: span.error,
    details: () => html`<${Facts} items=${[
        ["Began", moment(ms(0, span.start_ns))],
        ["Kind", span.kind],
        ["Task", taskOf(span) && html`<a href=${link("task", { id: taskOf(span) })}>open</a>`],
        ["Span", html`<code>${span.span_id}</code>`],
        ...Object.entries(span.attributes).map(([key, value]) => [key, typeof value === "string" ? value : json(value)]),
      ]} />
      ${span.error && html`<${Value} text=${span.error} />`}`,
  }));
}

/** `id` is that of a trace or of a task. */
export function TraceTree({ id }) {
  const trace = useLive("trace", { id }, 4000);
  return html`<${Live} of=${trace}>
    ${({ trace_id, spans, missing, incomplete }) => html`<${Missing} members=${missing}>Spans from there are not shown.<//>
      ${incomplete && html`<p class="missing">Spans may be missing: a member keeps only its latest ones, and a busy one records only some.</p>`}
      ${spans.length
        ? html`<${Waterfall} rows=${rowsOf(spans)} />
            <footer class="more">
              ${counted(spans.length, "span")} on ${counted(new Set(spans.map((each) => each.node)).size, "node")} · trace
              ${" "}<code>${trace_id}</code>
            </footer>`
        : html`<${Empty} title="No spans">No member has a span of this trace now.<//>`}`}
  <//>`;
}

export const Trace = ({ query }) =>
  html`<${Heading} title="Trace" above=${{ href: link("traces"), text: "Traces" }} />
    <${Card} id="trace"><${TraceTree} id=${query.id} /><//>`;

/** A node that gives up a task ends its span without a state, and the task is still open. */
function outcomeOf({ name, error, attributes }) {
  if (attributes["gossamer.task.state"]) return attributes["gossamer.task.state"];
  if (error) return "failed";
  if ("gossamer.open" in attributes || /^(task|retry) /.test(name)) return "open";
  return "gossamer.cancelled" in attributes ? "canceled" : "ok";
}

const COLUMNS = [
  ["Outcome", (each) => html`<${Badge} state=${outcomeOf(each)} />`, "tight"],
  ["First span", (each) => html`<a href=${link("trace", { id: each.trace_id })}>${each.name}</a>`],
  ["Error", (each) => html`<span class="error">${each.error}</span>`, "wide rest whole"],
  ["Node", (each) => each.node, "wide"],
  ["Began", (each) => html`<${When} ms=${ms(0, each.start_ns)} />`, "number"],
  ["Took", (each) => duration(Math.max(0, ms(each.start_ns, each.end_ns))), "wide number"],
];

export function Traces({ query }) {
  const [limit, setLimit] = useState(FIRST);
  const failed = Boolean(query.failed);
  const latest = useLive("traces", { limit, failed }, 4000);
  return html`<${Heading} title="Traces"><${GoTo} view="trace" label="Id of a trace or task" /><//>
    <div class="filters">
      <${Tabs} label="Outcome" items=${[["All", link("traces"), !failed], ["Failed", link("traces", { failed: 1 }), failed]]} />
    </div>
    <${Card} id="traces">
      <${Live} of=${latest}>
        ${({ traces, missing }) => html`<${Missing} members=${missing}>Spans from there are not listed.<//>
          ${traces.length
            ? html`<${Table} columns=${COLUMNS} rows=${traces} keyOf=${(each) => each.trace_id} />`
            : html`<${Empty} title="No traces">Members keep their latest spans of calls and tasks, in memory.<//>`}
          ${traces.length === limit && limit < LISTED_MAX &&
          html`<footer class="more"><button onClick=${() => setLimit(LISTED_MAX)}>Show more</button></footer>`}`}
      <//>
    <//>`;
}

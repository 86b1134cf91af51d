// The tree of a trace, with the spans that the members still have.

import { useLive } from "./api.js";
import { counted, json, moment } from "./format.js";
import { Card, Empty, Facts, Heading, Live, Missing, Value } from "./parts.js";
import { html } from "./preact.js";
import { link } from "./route.js";
import { Waterfall } from "./waterfall.js";

/** Each span with its depth, below its parent and in the order of time. One without a known parent is a root. */
export function inTreeOrder(spans) {
  const sorted = spans.toSorted((one, other) => Number(BigInt(one.start_ns) - BigInt(other.start_ns)));
  const ids = new Set(spans.map((each) => each.span_id));
  const children = Map.groupBy(sorted, (each) => each.parent_id);
  const depths = new Map();
  for (const root of [...sorted.filter((each) => !ids.has(each.parent_id)), ...sorted]) { // also spans in a circle
    const waiting = [[root, 0]];
    while (waiting.length) {
      const [span, depth] = waiting.pop();
      if (depths.has(span)) continue;
      depths.set(span, depth);
      for (const child of (children.get(span.span_id) ?? []).toReversed()) waiting.push([child, depth + 1]);
    }
  }
  return [...depths];
}

function rowsOf(spans) {
  const ordered = inTreeOrder(spans);
  const ms = (from, to) => Number(BigInt(to) - BigInt(from)) / 1e6;
  return ordered.map(([span, depth]) => ({
    key: span.span_id,
    kind: span.kind,
    name: span.name,
    node: span.node,
    depth,
    tone: span.error ? "bad" : "busy",
    start: ms(ordered[0][0].start_ns, span.start_ns),
    length: span.end_ns ? Math.max(0, ms(span.start_ns, span.end_ns)) : null,
    note: span.error,
    details: () => html`<${Facts} items=${[
        ["Began", moment(ms(0, span.start_ns))],
        ["Span", html`<code>${span.span_id}</code>`],
        ...Object.entries(span.attributes).map(([key, value]) => [key, typeof value === "string" ? value : json(value)]),
      ]} />
      ${span.error && html`<${Value} value=${span.error} />`}`,
  }));
}

/** `id` is that of a trace or of a task. */
export function TraceTree({ id }) {
  const trace = useLive("trace", { id }, 4000);
  return html`<${Live} of=${trace}>
    ${({ trace_id, spans, missing, incomplete }) => html`<${Missing} members=${missing}>Their spans are not shown.<//>
      ${incomplete && html`<p class="missing">Some spans are missing: a member keeps only its latest ones, in memory.</p>`}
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
  html`<${Heading} title="Trace" above=${{ href: link("tasks"), text: "Tasks" }} />
    <${Card} id="trace"><${TraceTree} id=${query.id} /><//>`;

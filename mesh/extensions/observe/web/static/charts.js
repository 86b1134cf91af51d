// Charts of the last hour, of all members together or of one.

import { bytes, clock, figure, largest, percent, seconds, sum } from "./format.js";
import { Empty, useWidth } from "./parts.js";
import { html, useState } from "./preact.js";

const HEIGHT = 84;
const POINTS_MIN = 12; // a young mesh fills its charts from the right
const perSecond = (format) => (value) => (value == null ? format(value) : `${format(value)}/s`);

// Each chart has a title, a format, and lines: [series, label, tone].
const CHARTS = [
  ["Tasks", figure, [["tasks_running", "running", "busy"], ["tasks_waiting", "queued", "warn"]]],
  ["Tasks ended", perSecond(figure), [["tasks_completed_per_s", "completed", "good"], ["tasks_failed_per_s", "failed", "bad"]]],
  ["Calls", perSecond(figure), [["calls_per_s", "all", "busy"], ["errors_per_s", "errors", "bad"]]],
  ["Latency of calls", seconds, [["latency_s", "mean", "busy"]]],
  ["Members up", figure, [["members_up", "", "good"]]],
  ["CPU", percent, [["cpu", "of one core", "busy"]]],
  ["Memory", bytes, [["memory_bytes", "", "busy"]]],
  ["Network", perSecond(bytes), [["bytes_in_per_s", "in", "busy"], ["bytes_out_per_s", "out", "good"]]],
];

/** One series of several members as one, the oldest point first. Members take their samples at different moments. */
export function combined(members, name, stepMs, length) {
  const endMs = largest(members.map((each) => each.end_ms));
  return Array.from({ length }, (_, at) => {
    const read = (member, series) => {
      const points = member.series[series] ?? [];
      return points[points.length - length + at + Math.floor((endMs - member.end_ms) / stepMs)];
    };
    const known = members.filter((each) => read(each, name) != null);
    const values = known.map((each) => read(each, name));
    if (!values.length) return null;
    if (name === "members_up") return largest(values);
    if (name !== "latency_s") return sum(values);
    const calls = known.map((each) => read(each, "calls_per_s") || Number.MIN_VALUE);
    return sum(values.map((value, index) => value * (calls[index] / sum(calls))));
  });
}

/** The next round number at or above `value`. */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(value || 1));
  return unit * [1, 2, 3, 4, 5, 6, 8, 10].find((each) => each * unit >= value);
}

function Chart({ title, format, lines, length, timeOf }) {
  const [ref, width] = useWidth();
  const [hovered, setHovered] = useState(null);
  const top = ceiling(largest(lines.flatMap((each) => each.values)));
  const x = (at) => (width * at) / (length - 1);
  const y = (value) => HEIGHT - 1 - ((HEIGHT - 3) * value) / top;
  const at = hovered ?? length - 1;

  function paths({ values, tone }) {
    const runs = [[]]; // of points without a gap
    values.forEach((value, index) => (value == null ? runs.push([]) : runs.at(-1).push([x(index), y(value)])));
    const drawn = runs.filter((run) => run.length);
    return html`<g class=${tone}>
      <path class="area" d=${drawn.map((run) => `M${run[0][0]},${HEIGHT}L${run.join("L")}V${HEIGHT}`).join("")} />
      <path class="line" d=${drawn.map((run) => `M${run.join("L")}h0`).join("")} />
    </g>`;
  }

  function point(event) {
    const share = (event.clientX - ref.current.getBoundingClientRect().left) / width;
    setHovered(Math.max(0, Math.min(length - 1, Math.round(share * (length - 1)))));
  }

  return html`<figure class="chart">
    <figcaption>
      <h3>${title}</h3>
      ${lines.map((each) => html`<span class=${each.tone}><b>${format(each.values[at])}</b> ${each.label}</span>`)}
    </figcaption>
    <div ref=${ref} onPointerMove=${point} onPointerLeave=${() => setHovered(null)}>
      <small>${format(top)}</small>
      <svg height=${HEIGHT} aria-hidden="true">
        <path class="grid" d="M0 2H${width}M0 ${HEIGHT / 2}H${width}M0 ${HEIGHT - 1}H${width}" />
        ${lines.map(paths).reverse()}
        ${hovered !== null && html`<path class="cursor" d="M${x(at)} 0V${HEIGHT}" />`}
      </svg>
    </div>
    <footer><span>${clock(timeOf(0))}</span><span>${clock(timeOf(at))}</span></footer>
  </figure>`;
}

export function Charts({ members, stepMs }) {
  const known = largest(members.flatMap((each) => Object.values(each.series).map((points) => points.length)));
  if (!known) return html`<${Empty} title="No figures yet">A member records its first ones after ${stepMs / 1000} s.<//>`;
  const length = Math.max(known, POINTS_MIN);
  const endMs = largest(members.map((each) => each.end_ms));
  return html`<div class="charts">
    ${CHARTS.map(
      ([title, format, lines]) => html`<${Chart} title=${title} format=${format} length=${length}
        timeOf=${(at) => endMs - (length - 1 - at) * stepMs}
        lines=${lines.map(([name, label, tone]) => ({ label, tone, values: combined(members, name, stepMs, length) }))} />`,
    )}
  </div>`;
}

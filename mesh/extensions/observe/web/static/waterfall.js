// Rows with bars on one axis of time: the timeline of a task, and the tree of a trace.

import { count, duration, largest } from "./format.js";
import { html, useState } from "./preact.js";

const HALF = 40; // rows that are shown of the beginning, and of the end

/**
 * A row has `kind`, `name`, `node`, `tone`, and `start` and `length` in milliseconds, which may be null. It may have a
 * `depth`, a `note` that is always shown, `isOpen` if it has not ended, `isDivider`, and `details()` to unfold.
 */
export function Waterfall({ rows }) {
  const [half, setHalf] = useState(HALF);
  const hidden = rows.length - 2 * half;
  const timed = rows.filter((row) => row.start != null);
  const first = -largest(timed.map((row) => -row.start), -Infinity);
  const span = largest(timed.map((row) => row.start + (row.length ?? 0) - first), 0.001);
  return html`<div class="waterfall">
    <div class="axis" aria-hidden="true">
      <span class="track">${[0, 0.5, 1].map((share) => html`<span>${share ? duration(share * span) : 0}</span>`)}</span>
    </div>
    ${rows.map((row, at) => {
      if (at === half && hidden > 0) {
        return html`<footer class="more" key="more">
          <button onClick=${() => setHalf(4 * half)}>Show more of the ${count(hidden)} rows between</button>
        </footer>`;
      }
      return (at < half || at >= half + hidden) && html`<${Row} key=${row.key ?? at} row=${row} first=${first} span=${span} />`;
    })}
  </div>`;
}

function Row({ row, first, span }) {
  const [isUnfolded, setUnfolded] = useState(false);
  const place = { left: `${(100 * (row.start - first)) / span}%` };
  const bar =
    row.length == null
      ? html`<i class="moment" style=${place} />`
      : html`<i class=${row.isOpen ? "open" : null} style=${{ ...place, width: `${(100 * row.length) / span}%` }} />`;
  return html`<details class="${row.tone} ${row.isDivider ? "divider" : ""}"
    onToggle=${(event) => setUnfolded(event.target.open)}>
    <summary>
      <span class="what" style=${{ paddingLeft: `${Math.min(row.depth ?? 0, 12) * 14}px` }}>
        ${row.kind && html`<span class="kind">${row.kind}</span>`} <bdi title=${row.name}>${row.name}</bdi>
      </span>
      <bdi class="where">${row.node}</bdi>
      <span class="track">${row.start != null && bar}</span>
      <span class="took">${row.length != null && duration(row.length)}</span>
      ${row.note && html`<span class="note">${row.note}</span>`}
    </summary>
    ${isUnfolded && html`<div class="unfolded">${row.details()}</div>`}
  </details>`;
}

// The view Schedules: each task with `cron=`, its next time and its last run.

import { now, useLive } from "./api.js";
import { moment, names, roughly } from "./format.js";
import { Badge, Card, Empty, Heading, Live, LongTable, When } from "./parts.js";
import { html } from "./preact.js";
import { link } from "./route.js";

function next({ nodes, next_ms, reason }) {
  if (!nodes.length) return html`<span class="badge warn">no node</span>`;
  if (reason) return html`<span class="badge warn" title=${reason}>no quorum</span>`;
  return next_ms ? html`<time title=${moment(next_ms)}>in ${roughly(next_ms - now())}</time>` : "–";
}

function last({ last_id, last_ms, last_state }) {
  if (!last_id) return "none yet";
  return html`<a href=${link("task", { id: last_id })}><${When} ms=${last_ms} /></a> ${last_state && html`<${Badge} state=${last_state} />`}`;
}

const COLUMNS = [
  [
    "Task",
    ({ name, namespace, agent, cron, timezone }) => html`<a href=${link("tasks", { name, namespace })}>${name}</a>
      ${namespace !== "default" && html` <span class="tag">${namespace}</span>`}
      <p class="hint"><bdi>${agent}</bdi> <code>${cron}</code> ${timezone}</p>`,
  ],
  ["Offered on", ({ nodes }) => html`<bdi>${names(nodes)}</bdi>`, "wide"],
  ["Last run", last],
  ["Next run", next, "number"],
];

export function Schedules() {
  const schedules = useLive("schedules", {}, 5000);
  return html`<${Heading} title="Schedules" />
    <${Card} id="schedules">
      <${Live} of=${schedules}>
        ${(rows) => rows.length
          ? html`<${LongTable} first=${100} columns=${COLUMNS} rows=${rows}
              keyOf=${({ namespace, name, agent, cron, timezone }) => [namespace, name, agent, cron, timezone].join("/")} />`
          : html`<${Empty} title="No schedules">A task that is declared with <code>cron=</code> appears here.<//>`}
      <//>
    <//>
    <p class="hint">A time is skipped while the run before it has not ended.</p>`;
}

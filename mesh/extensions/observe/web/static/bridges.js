// The view Routes: what each bridge forwards, and why one does not. Also the dead letters of this node.

import { useAction, useLive } from "./api.js";
import { count, sentence } from "./format.js";
import { Badge, Card, Empty, Facts, Heading, Live, More, Notice, Problem, Table, Tabs, When, WriteButton, toneOf } from "./parts.js";
import { html, useState } from "./preact.js";
import { link } from "./route.js";

const Top = ({ view }) =>
  html`<${Heading} title="Routes">
    <${Tabs} label="Messages" items=${[["routes", "Bridges"], ["dead-letters", "Dead letters"]]
      .map(([name, title]) => [title, link(name), name === view])} />
  <//>`;

function Route({ route, node, state, problem, remedy, failed_ms, lag, counts }) {
  const action = useAction();
  const trouble = (number) => html`<span class=${number ? "error" : null}>${count(number)}</span>`;
  const aside = html`<${Badge} state=${state} />
    ${state === "stopped" && html`<${WriteButton} isBusy=${action.isBusy} onClick=${() => action.run("route-dismiss", { route })}>Dismiss<//>`}`;
  return html`<${Card} title=${route} aside=${aside}>
    <${Problem} error=${action.error} />
    ${problem && html`<${Notice} tone=${toneOf(state)}><p>${problem}</p>${remedy && html`<p class="hint">${sentence(remedy)}</p>`}<//>`}
    <${Facts} items=${[
      ["Node", html`<bdi>${node}</bdi>`],
      ["Stopped", failed_ms && html`<${When} ms=${failed_ms} />`],
      [state === "stopped" ? "Last known lag" : "Lag", count(lag)],
      ["Delivered", count(counts.delivered)],
      ["Rejected", trouble(counts.rejected)],
      ["Lost", trouble(counts.lost)],
    ]} />
  <//>`;
}

export function Routes() {
  const routes = useLive("routes", {}, 3000);
  return html`<${Top} view="routes" />
    <${Live} of=${routes}>
      ${(rows) => rows.length
        ? html`<div class="stack" id="routes">${rows.map((row) => html`<${Route} key=${row.route + row.node} ...${row} />`)}</div>
            <p class="hint">Lag is the number of messages that wait in the broker. Figures are up to 10 s old.</p>`
        : html`<${Card}><${Empty} title="No routes">Start one with <code>gossamer bridge</code>.<//><//>`}
    <//>`;
}

export function DeadLetters() {
  const [limit, setLimit] = useState(50);
  const found = useLive("latest-dead-letters", { limit }, 10_000);
  return html`<${Top} view="dead-letters" />
    <${Card} id="dead-letters">
      <${Live} of=${found}>
        ${({ rows, count: total }) => rows.length
          ? html`<${Table} rows=${rows} keyOf=${({ id }) => id} columns=${[
                ["To", ({ to }) => html`<bdi>${to}</bdi>`],
                ["Reason", ({ reason }) => html`<span class="error">${reason}</span>`],
                ["Id", ({ id }) => html`<code>${id}</code>`, "wide"],
                ["Tries", ({ tries }) => count(tries), "wide number"],
                ["Sent", ({ at_ms }) => html`<${When} ms=${at_ms} />`, "number"],
              ]} />
              ${total > rows.length && html`<${More} shown=${limit} onMore=${setLimit} />`}`
          : html`<${Empty} title="No dead letters" />`}
      <//>
    <//>
    <p class="hint">
      These are the durable messages that this node could not deliver: see <code>gossamer dead-letters</code>. What a bridge rejects stays in its broker.
    </p>`;
}

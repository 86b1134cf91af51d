// The view Locks: who holds each lock or leads, and who waits.

import { useLive } from "./api.js";
import { names } from "./format.js";
import { Card, Empty, Heading, Live, LongTable, Search } from "./parts.js";
import { html, useState } from "./preact.js";

const COLUMNS = [
  ["Name", ({ name, kind }) => html`<bdi>${name}</bdi> ${kind === "leader" && html`<span class="tag">leader</span>`}`],
  ["Holder", ({ holder }) => html`<bdi>${holder}</bdi>`],
  ["Waiting", ({ waiters }) => html`<bdi>${names(waiters) || "–"}</bdi>`],
  ["Token", ({ token }) => String(token), "number"],
];

export function Locks() {
  const [prefix, setPrefix] = useState("");
  const found = useLive("locks", { prefix }, 3000);
  return html`<${Heading} title="Locks and leaders"><${Search} label="Name begins with" value=${prefix} onSearch=${setPrefix} /><//>
    <${Card} id="locks">
      <${Live} of=${found}>
        ${({ locks, has_more }) => html`${has_more && html`<p class="missing">There are more. Enter the beginning of a name.</p>`}
          ${locks.length
            ? html`<${LongTable} first=${100} columns=${COLUMNS} rows=${locks} keyOf=${({ kind, name }) => `${kind}/${name}`} />`
            : html`<${Empty} title=${prefix ? "No lock matches" : "No lock is held"}>
                Callers of <code>node.lock</code> and <code>node.leader</code> appear here.
              <//>`}`}
      <//>
    <//>
    <p class="hint">
      A holder that has died is shown until its lease ends. <code>gossamer lock NAME --break TOKEN</code> ends it sooner.
    </p>`;
}

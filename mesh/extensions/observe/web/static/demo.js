// The buttons with which `gossamer demo --web` lets a person break its nodes.

import { useAction, useLive } from "./api.js";
import { Card, Live, Problem } from "./parts.js";
import { html } from "./preact.js";

const FAULTS = [["killed", "Kill", "Restart"], ["frozen", "Freeze", "Thaw"], ["cut", "Partition", "Heal"]];

export function Faults() {
  const nodes = useLive("demo");
  const action = useAction();
  const button = ({ node, fault }, [name, cause, repair]) =>
    html`<button class=${fault === name ? "primary" : null} disabled=${fault !== "" && fault !== name}
      aria-label="${fault === name ? repair : cause} ${node}"
      onClick=${() => action.isBusy || action.run("demo", { node, fault: fault ? "" : name })}>
      ${fault === name ? repair : cause}
    </button>`;
  return html`<${Card} title="Break something" id="faults" aside=${action.isBusy && "working…"}>
    <${Live} of=${nodes}>
      ${(rows) => html`<ul class="faults">
        ${rows.map((row) => html`<li><b>${row.node}</b>${FAULTS.map((each) => button(row, each))}</li>`)}
      </ul>`}
    <//>
    <${Problem} error=${action.error} />
  <//>`;
}

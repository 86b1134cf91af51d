// The buttons with which `gossamer demo --web` lets a person break its nodes.

import { useAction, useLive } from "./api.js";
import { Card, Live, Problem } from "./parts.js";
import { html, useState } from "./preact.js";

const FAULTS = [["killed", "Kill", "Restart"], ["frozen", "Freeze", "Thaw"], ["cut", "Partition", "Heal"]];

/** The buttons of one node. The server makes the changes of several nodes one after the other. */
function Buttons({ node, fault }) {
  const action = useAction();
  const [pressed, setPressed] = useState(null);
  function button([name, cause, repair]) {
    const text = fault === name ? repair : cause;
    const isWorking = Boolean(action.isBusy) && name === pressed; // a disabled button would lose the focus
    function press() {
      if (isWorking) return;
      setPressed(name);
      action.run("demo", { node, fault: fault ? "" : name });
    }
    return html`<button class=${fault === name ? "primary" : null} aria-label="${text} ${node}" aria-disabled=${isWorking}
      disabled=${action.isBusy ? !isWorking : fault !== "" && fault !== name} onClick=${press}>
      ${isWorking ? "Working…" : text}
    </button>`;
  }
  return html`<li><b>${node}</b>${FAULTS.map(button)}</li>
    ${action.error && html`<li class="problem"><${Problem} error=${action.error} /></li>`}`;
}

export const Faults = () =>
  html`<${Card} title="Break something" id="faults">
    <${Live} of=${useLive("demo")}>
      ${(rows) => html`<ul class="faults">${rows.map((row) => html`<${Buttons} key=${row.node} ...${row} />`)}</ul>`}
    <//>
  <//>`;

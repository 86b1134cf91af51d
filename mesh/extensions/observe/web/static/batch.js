// One command for the selected tasks of a list.

import { events, write } from "./api.js";
import { count, counted } from "./format.js";
import { Notice, Problem, WriteButton } from "./parts.js";
import { html, useState } from "./preact.js";
import { link } from "./route.js";

const BATCH = 50; // tasks in one request
const REMARKS_MAX = 10;

export const ACCEPT_WARNING = "Check the reason first: a task that continues may repeat an effect, such as a payment.";

// A parent retries the children that it needs.
const isRetried = (task, all) => task.state === "failed" && !all.some(({ id, state }) => id === task.parent && state === "failed");

const COMMANDS = [
  { want: "retry", verb: "Retry", done: "retried", applies: isRetried, warning: "Finished steps stay. A child runs again even if its parent has handled the failure." },
  { want: "accept", verb: "Continue", done: "continued", applies: (task) => task.held, warning: ACCEPT_WARNING },
  { want: "cancel", verb: "Cancel", done: "canceled", applies: (task) => task.ended_ms == null, warning: "This cannot be undone." },
];

function Report({ command, outcomes, error, isBusy }) {
  const done = outcomes.filter(({ outcome }) => outcome === "done").length;
  const remarks = outcomes.filter(({ text }) => text);
  return html`<${Notice} tone=${isBusy ? "busy" : done < command.ids.length ? "warn" : "good"}>
      ${count(done)} of ${counted(command.ids.length, "task")} ${command.done}${isBusy ? "…" : "."}
      ${remarks.slice(0, REMARKS_MAX).map(({ id, text }) => html`<p><a href=${link("task", { id })}><code>${id}</code></a> ${text}</p>`)}
      ${remarks.length > REMARKS_MAX && html`<p>and ${count(remarks.length - REMARKS_MAX)} more</p>`}
    <//>
    <${Problem} error=${error} />`;
}

/** The ids are fixed when the question appears, so that a refresh of the list cannot change what is confirmed. */
export function Batch({ tasks, onDone }) {
  const [asked, setAsked] = useState(null);
  const [report, setReport] = useState(null);
  async function send(command) {
    const { want, ids } = command;
    const outcomes = [];
    let error;
    setAsked(null);
    try {
      for (let first = 0; first < ids.length; first += BATCH) {
        setReport({ command, outcomes, isBusy: true });
        outcomes.push(...(await write("task-batch", { want, ids: ids.slice(first, first + BATCH) })));
      }
      onDone();
    } catch (failed) {
      error = failed;
    }
    setReport({ command, outcomes, error });
    events.dispatchEvent(new Event("changed"));
  }
  function button(command) {
    const ids = tasks.filter((task) => command.applies(task, tasks)).map(({ id }) => id).reverse();
    return ids.length > 0 && html`<${WriteButton} isBusy=${report?.isBusy} onClick=${() => setAsked({ ...command, ids })}>
      ${command.verb} ${count(ids.length)}…
    <//>`;
  }
  return html`${report && html`<${Report} ...${report} />`}
    <div class="buttons" id="batch">
      ${asked
        ? html`<span><b>${asked.verb} ${counted(asked.ids.length, "task")}?</b> ${asked.warning}</span>
            <button class=${asked.want === "cancel" ? "danger" : "primary"} onClick=${() => send(asked)}>Yes, ${asked.verb.toLowerCase()}</button>
            <button onClick=${() => setAsked(null)}>No</button>`
        : html`<span class="hint">${tasks.length ? `${count(tasks.length)} selected` : "Select tasks to retry, continue or cancel them."}</span>
            ${COMMANDS.map(button)}`}
    </div>`;
}

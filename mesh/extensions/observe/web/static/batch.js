// One command for the selected tasks of a list.

import { events, read, write } from "./api.js";
import { count, counted } from "./format.js";
import { ENDED, Notice, Problem, WriteButton } from "./parts.js";
import { html, useEffect, useState } from "./preact.js";
import { link } from "./route.js";

const BATCH = 50; // tasks in one request
const REMARKS_MAX = 10;
const FOLLOW_PAUSE_MS = 1000;

export const ACCEPT_WARNING = "Check the reason first: a task that continues may repeat an effect, such as a payment.";
export const CANCEL_WAITS = "A running “once” ends first, and its task may still complete.";

// A parent retries the children that it needs.
const isRetried = (task, all) => task.state === "failed" && !all.some(({ id, state }) => id === task.parent && state === "failed");

const COMMANDS = [
  { want: "retry", verb: "Retry", done: "retried", applies: isRetried, warning: "Finished steps stay. A child runs again even if its parent has handled the failure." },
  { want: "accept", verb: "Continue", done: "continued", applies: (task) => task.held, warning: ACCEPT_WARNING },
  { want: "cancel", verb: "Cancel", done: "canceled", applies: (task) => task.ended_ms == null && !task.cancel_requested, warning: "This cannot be undone." },
];

/** The state in which each of the tasks `ids` has ended, by id. It asks until all have. */
function useEnds(ids) {
  const [ends, setEnds] = useState(new Map());
  useEffect(() => {
    const stop = new AbortController();
    const queue = [...ids];
    const found = new Map();
    async function follow() {
      while (queue.length && !stop.signal.aborted) {
        const before = found.size;
        for (const id of queue.splice(0, document.hidden ? 0 : BATCH)) {
          const task = await read("task-show", { id }, stop.signal).catch(() => null);
          if (ENDED.includes(task?.state)) found.set(id, task.state);
          else queue.push(id);
        }
        if (!stop.signal.aborted) setEnds(new Map(found));
        if (found.size > before) events.dispatchEvent(new Event("changed")); // the list must agree
        await new Promise((resolve) => setTimeout(resolve, FOLLOW_PAUSE_MS));
      }
    }
    follow();
    return () => stop.abort();
  }, [ids.join()]);
  return ends;
}

function Report({ command, outcomes, error, isBusy }) {
  const accepted = outcomes.filter(({ outcome }) => outcome === "done").map(({ id }) => id);
  // A cancel is only a request, so the ends of its tasks say what it has done.
  const followed = command.want === "cancel" ? accepted : [];
  const ends = useEnds(isBusy ? [] : followed);
  const open = followed.filter((id) => !ends.has(id));
  const escaped = followed.filter((id) => ends.has(id) && ends.get(id) !== "canceled");
  const done = accepted.length - open.length - escaped.length;
  const remarks = [
    ...outcomes.filter(({ text }) => text),
    ...escaped.map((id) => ({ id, text: `ended as ${ends.get(id)} before the cancel took effect` })),
  ];
  return html`<${Notice} tone=${isBusy || open.length ? "busy" : done < command.ids.length ? "warn" : "good"}>
      ${count(done)} of ${counted(command.ids.length, "task")} ${command.done}${isBusy ? "…" : "."}
      ${open.length > 0 && ` Cancel requested for ${count(open.length)}. ${CANCEL_WAITS}`}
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

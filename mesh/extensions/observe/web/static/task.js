// One task: its state, what a person can do with it, and what it has done.

import { Session, now, useAction, useLive } from "./api.js";
import { ACCEPT_WARNING, CANCEL_WAITS } from "./batch.js";
import { duration, moment, percent } from "./format.js";
import { SchemaForm } from "./form.js";
import { Badge, Card, ENDED, Facts, Guard, Heading, Live, LongTable, Notice, Problem, ReadOnly, Tabs, Value, When, WriteButton, toneOf } from "./parts.js";
import { html, useContext, useEffect, useState } from "./preact.js";
import { Question } from "./questions.js";
import { link } from "./route.js";
import { Progress } from "./tasks.js";
import { TraceTree } from "./trace.js";
import { Waterfall } from "./waterfall.js";

const [OPEN_EVERY_MS, ENDED_EVERY_MS] = [1500, 10_000];

const taskLink = (id, text) => html`<a href=${link("task", { id })}>${text ?? html`<code>${id}</code>`}</a>`;

function Commands({ task, action, onSignal }) {
  const [isAsking, setAsking] = useState(false);
  const isOpen = !ENDED.includes(task.state);
  const button = (text, onClick, kind) => html`<${WriteButton} kind=${kind} isBusy=${action.isBusy} onClick=${onClick}>${text}<//>`;
  const command = (want) => () => {
    setAsking(false);
    action.run("task-wish", { id: task.id, want });
  };
  if (!isOpen) return task.can_retry && button("Retry", command("retry"), "primary");
  if (task.cancel_requested) return button("Signal…", onSignal); // its clean-up may wait for one
  if (isAsking) {
    return html`${button("Yes, cancel it", command("cancel"), "danger")}${button("Keep it", () => setAsking(false))}`;
  }
  return html`${task.pause_requested || task.state === "paused" ? button("Resume", command("resume"), "primary") : button("Pause", command("pause"))}
    ${button("Signal…", onSignal)} ${button("Cancel…", () => setAsking(true))}`;
}

function Held({ task }) {
  const action = useAction();
  return html`<${Card} title="This task is held" id="held">
    <div class="body">
      <p>${task.reason}</p>
      <div class="buttons">
        <${WriteButton} isBusy=${action.isBusy} onClick=${() => action.run("task-wish", { id: task.id, want: "accept" })}>Accept and continue<//>
        <span class="hint">${ACCEPT_WARNING}</span>
      </div>
      <${Problem} error=${action.error} />
    </div>
  <//>`;
}

/** A form for the signal `awaited`, or else for one of any name. */
function Signal({ task, awaited, onSent }) {
  const action = useAction();
  const [name, setName] = useState(awaited ?? "");
  const schema = new Map(Object.entries(task.awaited_signals)).get(name);
  const send = async (value) => (await action.run("task-signal", { id: task.id, name, value })) && onSent(name);
  return html`<${Card} title=${awaited ? `Send the signal “${awaited}”` : "Send a signal"}>
    <div class="body signal">
      ${!awaited && html`<label class="form field">Name <input value=${name} onInput=${({ target }) => setName(target.value)} /></label>`}
      ${useContext(Session).may_write
        ? html`<${Guard}>
            <${SchemaForm} schema=${schema} label="Value" submit="Send" isBusy=${action.isBusy} onSubmit=${send}>
              ${!schema?.type && html`<button type="button" disabled=${action.isBusy} onClick=${() => send(null)}>Send without a value</button>`}
            <//>
          <//>`
        : html`<${ReadOnly}>send it<//>`}
      <${Problem} error=${action.error} />
    </div>
  <//>`;
}

function Running({ task: { running, node } }) {
  if (running === null) return html`<${Notice}><bdi>${node}</bdi> does not report the running step. It may be blocked.<//>`;
  return running?.length > 0 && html`<${Card} title="Running now" id="running" aside=${html`<span>on <bdi>${node}</bdi></span>`}>
    <div class="body">
      ${running.map(({ kind, name, duration_ms, stack }) => html`<details key=${name}>
        <summary>${name ? html`${kind} <b><bdi>${name}</bdi></b>, for ${duration(duration_ms)}` : "code outside of steps"}</summary>
        <${Value} text=${stack || "Its stack is not known."} />
      </details>`)}
    </div>
  <//>`;
}

function Unresolved({ task, step }) {
  const action = useAction();
  const resolve = (fields) => action.run("task-resolve", { id: task.id, step, ...fields });
  return html`<${Card} title="Did “${step}” have its effect?">
    <div class="body">
      <p>This step began and has no result. Check its effect yourself, then choose.</p>
      ${useContext(Session).may_write
        ? html`<${SchemaForm} label="Its result" submit="It had its effect" isBusy=${action.isBusy}
            onSubmit=${(result) => resolve({ result })}>
            <button type="button" disabled=${action.isBusy} onClick=${() => resolve({ run_again: true })}>
              It had none: run it again
            </button>
          <//>`
        : html`<${ReadOnly}>resolve it<//>`}
      <${Problem} error=${action.error} />
    </div>
  <//>`;
}

function noteOf({ kind, outcome, text }) {
  if (kind === "submitted") return "";
  if (!text) return outcome === "timeout" ? "timed out" : outcome === "canceled" && kind !== "ended" ? outcome : "";
  return kind === "question" && outcome === "completed" ? `answered by ${text}` : text;
}

function timelineRows(task) {
  let owner = "";
  return task.timeline.map((line) => {
    const isOpen = line.outcome === "open";
    const isMove = line.kind === "started" && owner !== "" && owner !== line.node;
    const name = isMove ? `from ${owner} to ${line.node}` : line.kind === "ended" ? line.outcome : line.name;
    if (line.kind === "started") owner = line.node;
    return {
      kind: isMove ? "moved" : line.kind,
      name: name || (line.kind === "started" ? `on ${line.node}` : ""),
      node: line.kind === "child" ? "" : line.node, // a child has its own
      tone: isMove || (isOpen && line.kind === "question") ? "warn" : toneOf(line.outcome),
      start: line.at_ms,
      length: isOpen && line.at_ms ? Math.max(0, now() - line.at_ms) : line.duration_ms,
      isOpen,
      isDivider: isMove,
      note: noteOf(line),
      details: () => html`<${Facts} items=${[
          ["Began", line.at_ms && moment(line.at_ms)],
          ["Outcome", line.outcome && html`<${Badge} state=${line.outcome} />`],
          ["Node", line.node],
          [line.kind === "undo" ? "Task" : "Child", line.task && taskLink(line.task)],
        ]} />
        ${(line.traceback || line.text) && html`<${Value} text=${line.traceback || line.text} />`}`,
    };
  });
}

/** The descendants in one list, each below its parent. */
const flattened = (children, depth = 0) =>
  children.flatMap((child) => [{ ...child, depth }, ...flattened(child.children ?? [], depth + 1)]);

const Children = ({ task }) =>
  html`<${Card} title="Children" id="children">
    <${LongTable} rows=${flattened(task.children)} keyOf=${(child) => child.id} columns=${[
      ["State", (child) => html`<${Badge} state=${child.held ? "held" : child.state ?? "unknown"} />`, "tight"],
      ["Name", (child) => html`<span style=${{ paddingLeft: `${16 * child.depth}px` }}>${taskLink(child.id, child.name)}</span>`],
      ["Task", (child) => html`${child.task} ${child.detached && html`<span class="tag">detached</span>`}`],
      ["Id", (child) => html`<code>${child.id}</code>`, "wide tight"],
    ]} />
  <//>`;

const hasTask = (undo) => !["recorded", "discarded"].includes(undo.state);

const Undos = ({ task }) =>
  html`<${Card} title="Undos" id="undos">
    <${LongTable} rows=${task.undos} keyOf=${(undo) => undo.id} columns=${[
      ["State", (undo) => html`<${Badge} state=${undo.state} />`, "tight"],
      ["Name", (undo) => (hasTask(undo) ? taskLink(undo.id, undo.name) : undo.name)],
      ["Task", (undo) => undo.task],
      ["Id", (undo) => hasTask(undo) && html`<code>${undo.id}</code>`, "wide tight"],
    ]} />
  <//>`;

function Outcome({ task }) {
  if (task.state === "completed") {
    return html`<${Card} title="Result" id="result"><div class="body"><${Value} text=${task.result} /></div><//>`;
  }
  const traceback = task.timeline.findLast((line) => line.kind === "ended")?.traceback;
  return task.error && html`<${Card} title="Error" id="error">
    <div class="body">
      <p class="error">${task.error}</p>
      ${task.advice && html`<p class="hint">${task.advice}</p>`}
      ${traceback && html`<${Value} text=${traceback} />`}
    </div>
  <//>`;
}

function Details({ task, query }) {
  const action = useAction();
  const isOpen = !ENDED.includes(task.state);
  const [isSignaling, setSignaling] = useState(false);
  const [sent, setSent] = useState(null);
  const onSent = (name) => (setSignaling(false), setSent(name));
  const isTrace = query.tab === "trace";
  const tabs = html`<${Tabs} label="History" items=${[
    ["Timeline", link("task", { id: query.id }), !isTrace],
    ["Trace", link("task", { id: query.id, tab: "trace" }), isTrace],
  ]} />`;
  return html`<${Heading} title=${task.name} badge=${task.held ? "held" : task.state} above=${{ href: link("tasks"), text: "Tasks" }}>
      <${Commands} task=${task} action=${action} onSignal=${() => setSignaling(!isSignaling)} />
    <//>
    <${Problem} error=${action.error} />
    ${sent && html`<${Notice} tone="good">The signal <bdi>${sent}</bdi> was sent.<//>`}
    ${task.cancel_requested && html`<${Notice}><b>Cancel requested.</b> ${CANCEL_WAITS}<//>`}
    ${task.held && html`<${Held} task=${task} />`}
    ${(isOpen || task.cleaning_up) && task.reason && !task.held && !task.questions.length && html`<${Notice}>${task.reason}<//>`}
    ${task.provisional &&
    html`<${Notice}>Only a minority of the task's keepers has this state. It may change when the others are reached.<//>`}
    <${Card} id="task">
      <${Facts} items=${[
        ["Id", html`<code>${task.id}</code>`],
        ["Submitted", html`<${When} ms=${task.submitted_ms} />${task.by && html` by <bdi>${task.by}</bdi>`}`],
        ["Took", task.ended_ms && duration(Math.max(0, task.ended_ms - task.submitted_ms))],
        ["Progress", isOpen && (task.progress > 0 || task.text) &&
          html`<${Progress} share=${task.progress} /> ${percent(task.progress)} <bdi>${task.text}</bdi>`],
        ["Node", task.node],
        ["Failed attempts", task.attempts.length],
        ["Namespace", task.namespace !== "default" && task.namespace],
        ["Version", task.version],
        ["Agent", task.agent],
        ["Signals not received yet", Object.entries(task.queued_signals ?? {}).map(([name, number]) => `${name} (${number})`).join(", ")],
        ["Parent", task.parent && taskLink(task.parent)],
      ]} />
    <//>
    ${task.questions.map((each) => html`<${Question} key=${each.name} task=${task} question=${each} />`)}
    ${isOpen && isSignaling && html`<${Signal} task=${task} onSent=${onSent} />`}
    ${Object.keys(task.awaited_signals ?? {}).map((name) => html`<${Signal} key=${name} task=${task} awaited=${name} onSent=${onSent} />`)}
    ${task.unresolved.map((step) => html`<${Unresolved} key=${step} task=${task} step=${step} />`)}
    <${Running} task=${task} />
    <div class="halves">
      <${Card} title="Arguments" id="arguments"><div class="body"><${Value} text=${task.arguments} /></div><//>
      <${Outcome} task=${task} />
    </div>
    ${task.undos?.length > 0 && task.state !== "completed" && html`<${Undos} task=${task} />`}
    <${Card} title="History" id="history" aside=${tabs}>
      ${isTrace ? html`<${TraceTree} id=${task.id} />` : html`<${Waterfall} rows=${timelineRows(task)} />`}
    <//>
    ${task.children.length > 0 && html`<${Children} task=${task} />`}`;
}

export function Task({ query }) {
  const [everyMs, setEveryMs] = useState(OPEN_EVERY_MS);
  const task = useLive("task-show", { id: query.id, history: true }, everyMs);
  const { id, state } = task.data ?? {};
  const isSettled = state ? ENDED.includes(state) && !task.data.cleaning_up : task.error?.isOutage === false; // a search for an unknown key is costly
  useEffect(() => setEveryMs(isSettled ? ENDED_EVERY_MS : OPEN_EVERY_MS), [isSettled]);
  useEffect(() => void (id && id !== query.id && location.replace(link("task", { ...query, id }))), [id]); // it was a prefix or a key
  return html`${!task.data && html`<${Heading} title="Task" above=${{ href: link("tasks"), text: "Tasks" }} />`}
    <${Live} of=${task}>${(data) => html`<${Details} task=${data} query=${query} />`}<//>
    ${task.error && !task.error.isOutage && !task.data &&
    html`<p class="hint">A task that has ended may still be <a href=${link("archived", { id: query.id })}>in the history</a>.</p>`}`;
}

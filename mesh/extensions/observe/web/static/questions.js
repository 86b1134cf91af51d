// The view Inbox: the open questions of all tasks, each with a form for its answer.

import { Session, useAction, useLive } from "./api.js";
import { SchemaForm } from "./form.js";
import { Card, Empty, Guard, Heading, Live, Missing, More, Notice, Problem, ReadOnly, Value, When } from "./parts.js";
import { html, useContext, useRef, useState } from "./preact.js";
import { link } from "./route.js";

const FIRST = 20;
const EVERY_MS = 3000;
const COUNTED_MAX = 99;

/** How many tasks wait for an answer, such as 6 or "99+". It is undefined until the node has answered. */
export function useAskingCount(everyMs) {
  const { data } = useLive("task-list", { is_asking: true, limit: COUNTED_MAX }, everyMs);
  return data?.has_more ? `${COUNTED_MAX}+` : data?.tasks.length;
}

export function Question({ task, question, aside, warning, onInput, onAnswered }) {
  const action = useAction();
  async function answer(value) {
    if (await action.run("task-answer", { id: task.id, question: question.name, value })) onAnswered?.();
  }
  return html`<div class="question" onInput=${onInput}>
    <${Card} title=${question.text} aside=${aside}>
      <div class="body">
        ${warning && html`<${Notice}>${warning}<//>`}
        ${question.data != null && html`<${Value} text=${question.data} />`}
        ${useContext(Session).may_write
          ? html`<${Guard}>
              <${SchemaForm} schema=${question.schema} label="Answer" submit="Answer" onSubmit=${answer}
                isBusy=${action.isBusy || action.isDone} />
            <//>`
          : html`<${ReadOnly}>answer<//>`}
        <${Problem} error=${action.error} />
      </div>
    <//>
  </div>`;
}

/**
 * `tasks` in the order in which this view first saw them, so that a new one does not move a form that is in use.
 * Those whose ids are in `edited` stay, also if newer ones push them out of the list.
 */
function useSteadyOrder(tasks, edited) {
  const shown = useRef([]);
  const kept = shown.current.filter(({ id }) => edited.has(id) || tasks.some((each) => each.id === id));
  shown.current = [...new Map([...kept, ...tasks].map((each) => [each.id, each])).values()];
  return shown.current;
}

/** A question in the inbox. If its task is no longer listed, it asks the task whether it is still open. */
function Listed({ isListed, ...props }) {
  const { data, error, isLoading } = useLive(isListed ? null : "task-show", { id: props.task.id }, EVERY_MS);
  const isClosed = data && !data.questions.some((each) => each.name === props.question.name);
  const warning = error?.message ?? (isClosed && `This question is no longer open. Its task is ${data.state.replace("_", " ")}.`);
  return html`<${Question} ...${props} warning=${!isListed && !isLoading && warning} />`;
}

export function Inbox() {
  const [limit, setLimit] = useState(FIRST);
  const [answered, setAnswered] = useState(null);
  const inbox = useLive("questions", { limit }, EVERY_MS);
  const edited = useRef(new Set()).current;
  const tasks = useSteadyOrder(inbox.data?.tasks ?? [], edited);
  function cards(task) {
    const aside = html`<a href=${link("task", { id: task.id })}>${task.name}</a> · submitted <${When} ms=${task.at_ms} />`;
    if (task.error) return html`<${Notice} key=${task.id} tone="bad">${aside}: ${task.error}<//>`;
    return task.questions.map(
      (question) => html`<${Listed} key=${task.id + question.name} task=${task} question=${question} aside=${aside}
        isListed=${inbox.data.tasks.includes(task)}
        onInput=${() => edited.add(task.id)} onAnswered=${() => (edited.delete(task.id), setAnswered({ task, question }))} />`,
    );
  }
  return html`<${Heading} title="Inbox" />
    ${answered &&
    html`<${Notice} tone="good">
      Answered: <bdi>${answered.question.text}</bdi> <a href=${link("task", { id: answered.task.id })}>Show the task</a>
    <//>`}
    <${Live} of=${inbox}>
      ${({ silent, has_more }) => html`<${Missing} members=${silent}>Tasks that are kept only there are not listed.<//>
        <div class="stack inbox">${tasks.flatMap(cards)}</div>
        ${!tasks.length &&
        html`<${Card}><${Empty} title="No open questions">A task that calls <code>ctx.ask</code> appears here.<//><//>`}
        ${has_more && html`<${More} shown=${limit} onMore=${setLimit} />`}`}
    <//>`;
}

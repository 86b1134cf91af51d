// The view Agents: what they offer, how busy they are, and a form to try a call or submit a task.

import { Session, useAction, useLive } from "./api.js";
import { DASK_AGENT } from "./dask.js";
import { SchemaForm } from "./form.js";
import { count, counted, duration, json, largest, names, percent, seconds, sum } from "./format.js";
import {
  Badge, Card, Empty, Guard, Heading, Live, LongTable, Missing, Notice, Problem, ReadOnly, Search, Table, Tiles, Value,
} from "./parts.js";
import { html, useContext, useEffect, useState } from "./preact.js";
import { link } from "./route.js";

const EVERY_MS = 4000;

const stateOf = (agent) => (agent.state === "active" && !agent.ready ? "not_ready" : agent.state);
const isReady = (agent) => stateOf(agent) === "active" && !agent.stale;
const keyOf = (...parts) => JSON.stringify(parts);

/** What the agents of one name offer: each capability, and each version of each task, with the agents that have it. */
function offersOf(agents) {
  const all = agents.flatMap((agent) => [
    ...Object.entries(agent.capabilities).map(([name, offer]) => ({ ...offer, name, kind: "capability", agent })),
    ...agent.task_versions.map((offer) => ({ ...offer, kind: "task", agent })),
  ]);
  return [...Map.groupBy(all, (each) => keyOf(each.kind, each.name, each.version))].map(([key, same]) => ({
    ...(same.find((each) => isReady(each.agent)) ?? same[0]),
    key,
    providers: same.map((each) => each.agent).sort((one, other) => one.node.name.localeCompare(other.node.name)),
  }));
}

/** Returns a function that adds up the calls of an offer on some of its providers. Percentiles are the slowest's. */
function callsIn(metrics) {
  const rows = new Map(
    (metrics?.members ?? []).flatMap((member) =>
      [...member.agents, ...(member.tasks ?? [])].map((each) => [keyOf(member.id, each.namespace, each.agent, each.capability), each]),
    ),
  );
  return (offer, providers = offer.providers) => {
    if (!metrics) return {};
    // A node counts the attempts of a task for all its agents together.
    const keys = providers.map(({ node, namespace, name }) => keyOf(node.id, namespace, offer.kind === "task" ? "" : name, offer.name));
    const found = [...new Set(keys)].flatMap((key) => rows.get(key) ?? []);
    const [calls, errors] = ["calls", "errors"].map((name) => sum(found.map((each) => each[name])));
    const slowest = (name) => (found.some((each) => each[name] != null) ? largest(found.map((each) => each[name])) : null);
    return { calls, errors, p50: slowest("p50_s"), p99: slowest("p99_s") };
  };
}

const errorsOf = ({ calls, errors }) =>
  errors ? html`<span class="error">${count(errors)} (${percent(errors / calls)})</span>` : count(errors);

const callColumns = (callsOf) => [
  ["Calls", (row) => count(callsOf(row).calls), "number"],
  ["Errors", (row) => errorsOf(callsOf(row)), "number"],
  ["p50", (row) => seconds(callsOf(row).p50), "wide number"],
  ["p99", (row) => seconds(callsOf(row).p99), "wide number"],
];

const loadOf = (pool) =>
  pool
    ? html`<progress max=${pool.running + pool.free || 1} value=${pool.running} aria-label="Load" />
        ${" "}${count(pool.running)} of ${count(pool.running + pool.free)}`
    : "–";

const poolOf = (pools, offer) => offer.kind === "capability" && pools?.find((each) => each.capability === offer.name);

function Agent({ agents, pools, callsOf }) {
  const [{ name, namespace, type }] = agents;
  const ready = agents.filter(isReady).length;
  const problems = [...new Set(agents.map((each) => each.problem).filter(Boolean))];
  const address = ({ kind, name: offer, version }) => link("offer", { namespace, agent: name, kind, name: offer, version });
  const aside = html`${namespace !== "default" && html`<span class="tag">${namespace}</span>`}
    <bdi class="wide">${names(agents.map((each) => each.node.name).sort())}</bdi>
    <span class="badge ${ready === agents.length ? "good" : ready ? "warn" : "bad"}">${ready} of ${agents.length} ready</span>`;
  if (type === DASK_AGENT) {
    return html`<${Card} title=${name} aside=${aside}>
      <div class="body"><a href=${link("dask")}>Show the cores and clusters of these machines</a></div>
    <//>`;
  }
  return html`<${Card} title=${name} aside=${aside}>
    ${problems.slice(0, 3).map((each) => html`<${Notice} tone="bad">${each}<//>`)}
    <${Table} rows=${offersOf(agents)} keyOf=${(offer) => offer.key} columns=${[
      ["Offers", (offer) => html`<a href=${address(offer)}>${offer.name}</a>
        ${offer.kind === "task" && html` <span class="tag">task</span>`}
        ${offer.streams && html` <span class="tag">stream</span>`}
        ${offer.version && offer.version !== "1" && html` <span class="tag">version ${offer.version}</span>`}`, "first"],
      ["Description", (offer) => offer.description, "wide rest"],
      ["Load of the pool", (offer) => loadOf(poolOf(pools, offer)), "wide number"],
      ...callColumns(callsOf),
    ]} />
  <//>`;
}

function Namespace({ namespace, agents, callsOf }) {
  const pools = useLive("pools", { namespace }, EVERY_MS);
  return [...Map.groupBy(agents, (each) => each.name)].map(
    ([name, same]) => html`<${Agent} key=${name} agents=${same} pools=${pools.data} callsOf=${callsOf} />`,
  );
}

export function Agents() {
  const [search, setSearch] = useState("");
  const agents = useLive("agents", { all_versions: true }, EVERY_MS);
  const metrics = useLive("agent-metrics", {}, EVERY_MS);
  const matches = (agent) =>
    [agent.name, agent.namespace, agent.node.name, ...agent.tags, ...Object.keys({ ...agent.capabilities, ...agent.tasks })]
      .some((each) => each.toLowerCase().includes(search.toLowerCase()));
  return html`<${Heading} title="Agents"><${Search} label="Filter agents" value=${search} onSearch=${setSearch} /><//>
    <${Live} of=${agents}>
      ${(all) => {
        const shown = all.filter(matches).sort((one, other) => one.name.localeCompare(other.name));
        if (!shown.length) {
          return html`<${Card}>
            <${Empty} title=${search ? "No agent matches" : "No agents yet"}>
              Start one with <code>gossamer run FILE.py</code>.
            <//>
          <//>`;
        }
        const callsOf = callsIn(metrics.data);
        return html`${[...Map.groupBy(shown, (each) => each.namespace)].map(
            ([namespace, same]) => html`<${Namespace} key=${namespace} namespace=${namespace} agents=${same} callsOf=${callsOf} />`,
          )}
          ${!metrics.error?.isOutage && html`<${Problem} error=${metrics.error} />`}
          <${Missing} members=${metrics.data?.missing}>Calls there are not counted.<//>
          <p class="hint">Calls count from the start of each node. For a task they are its attempts, in all versions. p50 and p99 are those of the slowest node.</p>`;
      }}
    <//>`;
}

function Outcome({ offer, action: { data, tookMs } }) {
  if (offer.kind === "task") {
    return html`<${Notice} tone="good">Submitted: <a href=${link("task", { id: data.id })}><code>${data.id}</code></a><//>`;
  }
  const error = offer.streams && data.error;
  const what = offer.streams ? counted(data.count, "item") : "Answered";
  return html`<${Notice} tone=${error ? "warn" : "good"}>
      ${what} in ${duration(tookMs)}${offer.streams && data.is_cut && ". The stream had not ended, and was cancelled"}
      ${error && ". Then the stream failed"}
    <//>
    <${Value} text=${offer.streams ? data.items : data} />
    <${Problem} error=${error} />`;
}

/** `children` come before the form. */
function Try({ offer, children }) {
  const action = useAction();
  const isTask = offer.kind === "task";
  const wanted = { namespace: offer.agent.namespace, agent: offer.agent.name, version: offer.version || null };
  const send = (value) =>
    isTask
      ? action.run("task-submit", { ...wanted, name: offer.name, arguments: value })
      : action.run(offer.streams ? "call-stream" : "call", { ...wanted, capability: offer.name, arguments: value, is_external: true });
  return html`<${Card} title=${isTask ? "Submit a task" : "Try a call"} id="try">
    <div class="body">
      ${children}
      ${useContext(Session).may_write
        ? html`<${Guard}>
            <${SchemaForm} schema=${offer.arguments} label="Arguments" submit=${isTask ? "Submit" : "Call"}
              isBusy=${action.isBusy} onSubmit=${send} />
          <//>`
        : html`<${ReadOnly}>${isTask ? "submit tasks" : "call agents"}<//>`}
      <${Problem} error=${action.error} />
      ${action.isDone && html`<${Outcome} offer=${offer} action=${action} />`}
    </div>
  <//>`;
}

/** A form for any task that an agent offers. */
export function SubmitTask() {
  const agents = useLive("agents", { all_versions: true }, EVERY_MS);
  const [chosen, setChosen] = useState(null);
  const tasks = [...Map.groupBy(agents.data ?? [], (each) => keyOf(each.namespace, each.name))]
    .flatMap(([agent, same]) => offersOf(same).map((offer) => ({ ...offer, key: agent + offer.key })))
    .filter((offer) => offer.kind === "task")
    .sort((one, other) => one.name.localeCompare(other.name) || one.key.localeCompare(other.key));
  // An agent that joins or leaves must not put another task behind the form.
  if (chosen && !tasks.some(({ key }) => key === chosen.key)) tasks.push(chosen);
  const offer = tasks.find(({ key }) => key === chosen?.key) ?? tasks[0];
  useEffect(() => setChosen(offer), [offer?.key]);
  const titleOf = ({ name, version, agent }) =>
    [name, version && version !== "1" && `version ${version}`, `of ${agent.name}`, agent.namespace !== "default" && `in ${agent.namespace}`]
      .filter(Boolean).join(" ");
  return html`<${Live} of=${agents}>
    ${() => offer
      ? html`<${Try} offer=${offer}>
          <label class="form field">Task
            <select value=${offer.key} onChange=${({ target }) => setChosen(tasks.find(({ key }) => key === target.value))}>
              ${tasks.map((each) => html`<option value=${each.key}>${titleOf(each)}</option>`)}
            </select>
          </label>
          ${offer.description && html`<p class="hint">${offer.description}</p>`}
        <//>`
      : html`<${Card} id="try"><${Empty} title="No agent offers a task">Start one with <code>gossamer run FILE.py</code>.<//><//>`}
  <//>`;
}

export function Offer({ query }) {
  const namespace = query.namespace ?? "default";
  const agents = useLive("agents", { all_versions: true, namespace }, EVERY_MS);
  const metrics = useLive("agent-metrics", {}, EVERY_MS);
  const pools = useLive("pools", { namespace }, EVERY_MS);
  return html`<${Heading} title="${query.agent} / ${query.name}" above=${{ href: link("agents"), text: "Agents" }}>
      ${query.kind === "task" && html`<a class="button" href=${link("tasks", { name: query.name, namespace })}>Show its tasks</a>`}
    <//>
    <${Live} of=${agents}>
      ${(all) => {
        const offer = offersOf(all.filter((each) => each.name === query.agent)).find(
          (each) => each.kind === query.kind && each.name === query.name && (query.version ?? each.version) === each.version,
        );
        if (!offer) return html`<${Card}><${Empty} title="No agent offers this now">Its node may have left.<//><//>`;
        const callsOf = callsIn(metrics.data);
        const calls = callsOf(offer);
        return html`${offer.description && html`<p class="lead">${offer.description}</p>`}
          ${offer.kind === "capability" &&
          html`<${Tiles} items=${[
            ["Running", count(poolOf(pools.data, offer)?.running)],
            ["Calls", count(calls.calls)],
            ["Errors", errorsOf(calls)],
            ["p50, slowest node", seconds(calls.p50)],
            ["p99, slowest node", seconds(calls.p99)],
          ]} />`}
          <div class="halves">
            <${Try} offer=${offer} />
            <div class="stack">
              <${Card} title="Providers" id="providers">
                <${LongTable} first=${10} rows=${offer.providers} keyOf=${(each) => each.node.id} columns=${[
                  ["Node", (each) => html`<a href=${link("mesh", { node: each.node.id })}>${each.node.name}</a>`],
                  ["State", (each) => html`<${Badge} state=${stateOf(each)} />`],
                  ...callColumns((each) => callsOf(offer, [each])),
                ]} />
                <${Missing} members=${metrics.data?.missing} />
              <//>
              <${Card} title="Schemas">
                <div class="body">
                  <details><summary>Arguments</summary><${Value} text=${json(offer.arguments)} /></details>
                  <details><summary>Result</summary><${Value} text=${json(offer.result)} /></details>
                </div>
              <//>
            </div>
          </div>`;
      }}
    <//>`;
}

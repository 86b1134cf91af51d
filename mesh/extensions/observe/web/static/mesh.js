// The view Mesh: members and links, the voters, the findings of `gossamer doctor`, and charts.

import { Session, useLive } from "./api.js";
import { Charts } from "./charts.js";
import { Faults } from "./demo.js";
import { bytes, count, counted, duration, names, percent, roughly, sum } from "./format.js";
import { Graph } from "./graph.js";
import { Badge, Card, Facts, Heading, Live, LongTable, Missing, Notice, Search, Table, Tiles, toneOf } from "./parts.js";
import { html, useContext, useMemo, useState } from "./preact.js";
import { useAskingCount } from "./questions.js";
import { link } from "./route.js";

const FINDINGS_FIRST = 5;
const URGENCY = ["unreachable", "crashed", "suspect", "alive", "left", "retired"];
const LEVELS = ["bad", "note", "ok"];

const linksOf = (topology, id) => topology.links.filter((each) => each.ends.includes(id));
const latest = (history, id, name) => history?.members.find((each) => each.id === id)?.series[name]?.at(-1);

// Only the members of a mesh by invitation have `grants`.
const role = (member) => (member.revoked ? html`<span class="badge bad">revoked</span>` : (member.role ?? "not invited"));

function ends({ role, revoked, ends_ms }) {
  if (ends_ms == null) return role && !revoked ? "never" : "–";
  const text = new Date(ends_ms).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "short" });
  return ends_ms < Date.now() ? html`<span class="badge bad">ended ${text}</span>` : text;
}

function behind(member) {
  if (member.behind == null) return member.condition === "alive" && member.rtt_ms !== 0 ? "unknown" : "–";
  return member.behind ? html`<span class="badge warn">${counted(member.behind, "change")}</span>` : "0";
}

function lastSeen({ condition, last_seen_s }) {
  if (condition === "alive") return "now";
  return last_seen_s == null ? "–" : `${roughly(1000 * last_seen_s)} ago`;
}

function standing({ condition, status }) {
  if (condition === "alive" && status === "full") return html`<span class="badge bad">disk full</span>`;
  return html`<${Badge} state=${(condition === "alive" && status) || condition} />`;
}

const release = (member) => member.release ?? "–";
const keeper = (member) => (member.keeper == null ? "–" : member.keeper ? "yes" : "no");

function Summary({ topology, history }) {
  const asking = useAskingCount(3000);
  const members = topology.members.filter((each) => !["left", "retired"].includes(each.condition));
  const alive = members.filter((each) => each.condition === "alive").length;
  const times = topology.links.map((each) => each.rtt_ms).sort((one, other) => one - other);
  const total = (name) => {
    const values = members.map((each) => latest(history, each.id, name)).filter((each) => each != null);
    return count(values.length ? sum(values) : null);
  };
  return html`<${Tiles} items=${[
    ["Members alive", `${count(alive)} of ${count(members.length)}`, alive < members.length ? "bad" : ""],
    ["Links", count(times.length)],
    ["Median round trip", duration(times[times.length >> 1])],
    ["Tasks running", total("tasks_running")],
    ["Tasks queued", total("tasks_waiting")],
    ["Awaiting an answer", asking ? html`<a href=${link("inbox")}>${asking}</a>` : count(asking)],
  ]} />`;
}

function Trouble({ members }) {
  const named = (condition) => members.filter((each) => each.condition === condition).map((each) => each.name);
  const [beyond, crashed] = [named("unreachable"), named("crashed")];
  return html`${beyond.length > 0 &&
    html`<${Notice} tone="bad">
      <b>Unreachable: <bdi>${names(beyond)}</bdi>.</b> The network is partitioned, or ${beyond.length > 1 ? "they are" : "it is"}
      ${" "}frozen or without power. This page shows only this side.
    <//>`}
    ${crashed.length > 0 &&
    html`<${Notice} tone="bad">
      <b>Crashed: <bdi>${names(crashed)}</bdi>.</b> Start a crashed node again. If it is lost for good, use
      ${" "}<code>gossamer retire</code>.
    <//>`}`;
}

function Doctor() {
  const findings = useLive("findings", {}, 2000);
  const [isWhole, setWhole] = useState(false);
  return html`<${Card} title="Doctor" id="doctor">
    <${Live} of=${findings}>
      ${(all) => html`<ul class="findings">
          ${all
            .toSorted((one, other) => LEVELS.indexOf(one.level) - LEVELS.indexOf(other.level))
            .slice(0, isWhole ? undefined : FINDINGS_FIRST)
            .map(
              (each) => html`<li class=${each.level === "note" ? "warn" : toneOf(each.level)}>
                <span class="level">${each.level}</span>
                <p>${each.text}${each.remedy && html`<small>→ ${each.remedy}</small>`}</p>
              </li>`,
            )}
        </ul>
        ${!isWhole && all.length > FINDINGS_FIRST &&
        html`<footer class="more"><button onClick=${() => setWhole(true)}>Show all ${all.length}</button></footer>`}`}
    <//>
  <//>`;
}

function Voters() {
  const groups = useLive("voters.status", {}, 2000).data ?? [];
  const state = (each) => (each.problem ? html`<span class="badge bad">${each.problem}</span>` : each.role);
  return groups.map((group) => {
    const leader = !group.has_quorum ? "no majority" : group.leader ? html`<bdi>${group.leader}</bdi> leads` : "no leader";
    return html`<${Card} key=${group.id} title=${groups.length > 1 ? `Voters of ${group.id}` : "Voters"}
      id=${`voters-${group.id}`} aside=${html`<span>${leader}, term ${count(group.term)}</span>`}>
      <${Table} rows=${group.voters} keyOf=${(each) => each.id} columns=${[
        ["Name", (each) => html`<a href=${link("mesh", { node: each.id })}>${each.name}</a>`],
        ["Role", state],
        ["Term", (each) => count(each.term), "number"],
        ["Lag", (each) => count(each.lag), "number"],
      ]} />
    <//>`;
  });
}

function Member({ topology, member }) {
  const nameOf = (id) => topology.members.find((each) => each.id === id).name;
  const links = linksOf(topology, member.id).map((each) => ({ ...each, id: each.ends.find((id) => id !== member.id) }));
  return html`<${Card} title=${member.name} id="member" aside=${html`<a href=${link("mesh")}>Close</a>`}>
    <${Facts} items=${[
      ["State", html`<${Badge} state=${member.condition} /> for ${roughly(1000 * member.for_s)}`],
      ...(member.grants ? [
        ["Role", role(member)],
        ["Certificate ends", ends(member)],
        ["Grants", member.grants.length ? member.grants.map((each) => html`<div><code>${each}</code></div>`) : "none"],
      ] : []),
      ["Last seen", lastSeen(member)],
      ["Behind", behind(member)],
      ["Release", release(member)],
      ["Keeper", keeper(member)],
      ["Disk", member.status === "full" ? "full" : member.has_disk ? "yes" : "none: its state ends with it"],
      ["Addresses", html`<code>${member.addresses.join(" ")}</code>`],
      ["Id", html`<code>${member.id}</code>`],
    ]} />
    ${links.length > 0 &&
    html`<${LongTable} first=${6} rows=${links} keyOf=${(each) => each.id} columns=${[
      ["Link to", (each) => html`<a href=${link("mesh", { node: each.id })}>${nameOf(each.id)}</a>`],
      ["Round trip", (each) => duration(each.rtt_ms), "number"],
    ]} />`}
  <//>`;
}

function Members({ topology, history }) {
  const [search, setSearch] = useState("");
  const rows = topology.members
    .filter((each) => `${each.name} ${each.condition} ${each.role ?? ""} ${each.addresses}`.toLowerCase().includes(search.toLowerCase()))
    .sort((one, other) => URGENCY.indexOf(one.condition) - URGENCY.indexOf(other.condition));
  const links = (each) =>
    each.reports ? linksOf(topology, each.id).length : each.condition === "alive" ? "does not report" : "–";
  return html`<${Card} title="Members" id="members"
    aside=${html`<${Search} label="Filter members" value=${search} onSearch=${setSearch} />`}>
    <${LongTable} rows=${rows} keyOf=${(each) => each.id} columns=${[
      ["Name", (each) => html`<a href=${link("mesh", { node: each.id })} onClick=${() => scrollTo(0, 0)}>${each.name}</a>`],
      ["State", standing],
      ...(topology.members[0].grants ? [["Role", role], ["Certificate ends", ends, "wide tight"]] : []),
      ["Behind", behind, "number"],
      ["Last seen", lastSeen, "wide tight"],
      ["Release", release, "wide"],
      ["Keeper", keeper, "wide"],
      ["Address", (each) => html`<code>${each.addresses[0]}</code>`, "wide"],
      ["Links", links, "wide number"],
      ["Round trip", (each) => (each.id === topology.id ? "this node" : duration(each.rtt_ms)), "wide number"],
      ["CPU", (each) => percent(latest(history, each.id, "cpu")), "wide number"],
      ["Memory", (each) => bytes(latest(history, each.id, "memory_bytes")), "wide number"],
    ]} />
  <//>`;
}

function History({ history, member }) {
  const charts = useMemo(() => {
    const members = history.data?.members.filter((each) => !member || each.id === member.id);
    return members && html`<${Charts} members=${members} stepMs=${1000 * history.data.step_s} />`;
  }, [history.data, member?.id]);
  return html`<${Card} title="Last hour" id="history" aside=${html`<bdi>${member?.name ?? "all members"}</bdi>`}>
    <${Live} of=${history}>
      ${({ missing }) => html`${charts}<${Missing} members=${missing}>Figures from there are missing for the whole hour.<//>`}
    <//>
  <//>`;
}

export function Mesh({ query }) {
  const topology = useLive("topology", {}, 1000);
  const isLarge = topology.data?.members.length > 20;
  const history = useLive("metrics-history", {}, isLarge ? 30_000 : 5000);
  const isDemo = useContext(Session).actions.includes("demo"); // its buttons need no node that answers
  return html`<${Heading} title="Mesh" />
    <${Live} of=${topology}>
      ${(data) => {
        const member = data.members.find((each) => each.id === query.node);
        return html`<${Summary} topology=${data} history=${history.data} />
          <div class="columns">
            <${Card} id="graph">
              <${Graph} topology=${data} chosen=${member?.id} />
              <${Trouble} members=${data.members} />
            <//>
            <div class="stack">
              ${member && html`<${Member} topology=${data} member=${member} />`}
              ${isDemo && html`<${Faults} />`}
              <${Voters} />
              <${Doctor} />
            </div>
          </div>
          <${History} history=${history} member=${member} />
          <${Members} topology=${data} history=${history.data} />`;
      }}
    <//>
    ${isDemo && !topology.data && topology.error && html`<div class="rescue"><${Faults} /></div>`}`;
}

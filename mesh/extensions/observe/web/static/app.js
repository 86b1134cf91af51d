// The frame of the page: navigation, sign-in, theme, and whether the node answers.

import { Agents, Offer } from "./agents.js";
import { Session, events, hasToken, signIn, signOut, takeTokenOfLink, tokenIn, useLive } from "./api.js";
import { DeadLetters, Routes } from "./bridges.js";
import { DASK_AGENT, Dask } from "./dask.js";
import { Archived, History } from "./history.js";
import { Locks } from "./locks.js";
import { Mesh } from "./mesh.js";
import { Empty, Guard, Live, Notice } from "./parts.js";
import { html, render, useEffect, useLayoutEffect, useRef, useState } from "./preact.js";
import { Inbox, useAskingCount } from "./questions.js";
import { link, useRoute } from "./route.js";
import { Schedules } from "./schedules.js";
import { Space, Spaces } from "./state.js";
import { Blobs, Keys } from "./stores.js";
import { Tables } from "./tables.js";
import { Task } from "./task.js";
import { Tasks } from "./tasks.js";
import { Trace, Traces } from "./trace.js";

const THEME = "gossamer.theme";
const THEMES = ["auto", "light", "dark"];

// Each view with its section, and the parts of its address that name its subject.
const VIEWS = new Map([
  ["mesh", [Mesh, "mesh"]],
  ["tasks", [Tasks, "tasks"]],
  ["task", [Task, "tasks", "id"]],
  ["history", [History, "history"]],
  ["archived", [Archived, "history", "id"]],
  ["traces", [Traces, "traces"]],
  ["trace", [Trace, "traces", "id"]],
  ["inbox", [Inbox, "inbox"]],
  ["agents", [Agents, "agents"]],
  ["offer", [Offer, "agents", "namespace", "agent", "kind", "name"]],
  ["dask", [Dask, "dask"]],
  ["state", [Spaces, "state"]],
  ["space", [Space, "state", "name"]],
  ["tables", [Tables, "state", "space"]],
  ["kv", [Keys, "state", "store"]],
  ["blobs", [Blobs, "state"]],
  ["schedules", [Schedules, "schedules"]],
  ["locks", [Locks, "locks"]],
  ["routes", [Routes, "routes"]],
  ["dead-letters", [DeadLetters, "routes"]],
]);

const SECTIONS = [
  ["mesh", "Mesh", "M10 5a2 2 0 1 0 4 0 2 2 0 1 0-4 0M3 18a2 2 0 1 0 4 0 2 2 0 1 0-4 0M17 18a2 2 0 1 0 4 0 2 2 0 1 0-4 0M11 7l-5 9M13 7l5 9M7 18h10"],
  ["tasks", "Tasks", "M4 7l2 2 3-4M13 7h7M4 16l2 2 3-4M13 16h7"],
  ["history", "History", "M3 12a9 9 0 1 0 3-6.7L3 8M3 3v5h5M12 7v5l3 2"],
  ["inbox", "Inbox", "M4 13l2.5-8h11l2.5 8v6H4zM4 13h5l1 2.5h4l1-2.5h5"],
  ["schedules", "Schedules", "M4 6h16v14H4zM4 11h16M8 3v5M16 3v5"],
  ["agents", "Agents", "M7 7h10v10H7zM10 3v4M14 3v4M10 17v4M14 17v4M3 10h4M3 14h4M17 10h4M17 14h4"],
  ["dask", "Dask", "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z"],
  ["state", "State", "M5 6a7 3 0 1 0 14 0 7 3 0 1 0-14 0v12a7 3 0 0 0 14 0V6M5 12a7 3 0 0 0 14 0"],
  ["locks", "Locks", "M5 11h14v9H5zM8 11V8a4 4 0 0 1 8 0v3"],
  ["routes", "Routes", "M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4"],
  ["traces", "Traces", "M4 6h9M8 12h9M12 18h8"],
];

function ThemeButton() {
  const [theme, setTheme] = useState(localStorage.getItem(THEME) ?? "auto");
  useLayoutEffect(() => {
    document.documentElement.dataset.theme = theme;
    localStorage.setItem(THEME, theme);
  }, [theme]);
  const next = THEMES[(THEMES.indexOf(theme) + 1) % THEMES.length];
  return html`<button class="quiet" id="theme" onClick=${() => setTheme(next)}>Theme<span class="wide">: ${theme}</span></button>`;
}

function InboxCount() {
  const asking = useAskingCount(10_000);
  return Boolean(asking) && html`<span class="count">${asking}</span>`;
}

/** A double click, or Enter held down, counts once. The second one may also meet another button in the same place. */
function ignoreRepeat(event) {
  const { type, detail, repeat, key, target } = event;
  const isRepeat = type === "click" ? detail > 1 && target.closest("button") : repeat && key === "Enter" && !target.matches("textarea");
  if (!isRepeat) return;
  event.preventDefault();
  event.stopPropagation();
}

function Frame({ session }) {
  const { view, query } = useRoute();
  const status = useLive("status", {}, 3000);
  const main = useRef(null);
  const [View, section, ...subject] = VIEWS.get(view) ?? [];
  const key = JSON.stringify([view, subject.map((each) => query[each])]);
  const isUnreached = !status.error && status.data?.join_state === "unreached";
  const routesDown = status.data?.adapters?.filter(({ kind, state }) => kind === "route" && state === "down").length;
  const hasDask = useLive("agents", { type: DASK_AGENT }, 10_000).data?.length > 0;
  const sections = SECTIONS.filter(([name]) => name !== "dask" || hasDask || section === "dask");
  const menu = useRef(null);
  useLayoutEffect(() => {
    // On a phone the menu is wider than the screen.
    menu.current.scrollLeft = menu.current.querySelector("[aria-current]")?.offsetLeft - menu.current.clientWidth / 2;
  }, [section]);
  const firstKey = useRef(key);
  useLayoutEffect(() => {
    if (key === firstKey.current) return;
    firstKey.current = null;
    main.current.focus();
    scrollTo(0, 0);
  }, [key]);
  return html`<button class="skip" onClick=${() => main.current.focus()}>Skip to content</button>
    <aside class="side">
      <a class="brand" href=${link("mesh")}>
        <img src="icon.svg" alt="" width="30" height="30" />
        <span><b>gossamer</b><small><bdi>${status.data?.mesh}</bdi></small></span>
      </a>
      <nav aria-label="Views" ref=${menu}>
        ${sections.map(
          ([name, title, icon]) => html`<a href=${link(name)} aria-current=${name === section ? "page" : null}>
            <svg viewBox="0 0 24 24" aria-hidden="true"><path d=${icon} /></svg>
            ${title}${name === "inbox" && html`<${InboxCount} />`}
            ${name === "routes" && routesDown > 0 && html`<span class="count bad">${routesDown}</span>`}
          </a>`,
        )}
      </nav>
      <footer>
        <p class="pulse ${status.error ? "bad" : isUnreached ? "warn" : status.data ? "good" : "idle"}">
          ${status.error ? "Not connected" : status.data ? html`Live from <bdi>${status.data.name}</bdi>` : "Connecting…"}
        </p>
        <p class="wide">
          ${[status.data?.join_state, session.caller, session.may_write ? "may write" : "read-only", status.data?.version].filter(Boolean).join(" · ")}
        </p>
        <${ThemeButton} />
        ${hasToken() && html`<button class="quiet" onClick=${signOut}>Sign out</button>`}
      </footer>
    </aside>
    <main ref=${main} tabindex="-1" class=${status.error ? "outdated" : null}
      onClickCapture=${ignoreRepeat} onKeyDownCapture=${ignoreRepeat}>
      ${status.error &&
      html`<${Notice} tone="bad">
        <b>Not connected:</b> ${status.error.message}. What you see may be out of date. The page keeps trying.
      <//>`}
      ${isUnreached &&
      html`<${Notice} tone="warn">
        <b>Mesh not reached:</b> this node reaches no other member, so what you see may be incomplete. Check that a member runs and can be reached.
      <//>`}
      <${Guard} key=${key}>
        ${View ? html`<${View} query=${query} />` : html`<${Empty} title="There is no such view">Choose one in the menu.<//>`}
      <//>
    </main>`;
}

function SignIn() {
  function submit(event) {
    event.preventDefault();
    const text = event.target.elements.token.value.trim();
    signIn(tokenIn(text) ?? text);
  }
  return html`<form class="card sign-in" onSubmit=${submit}>
    <img src="icon.svg" alt="" width="44" height="44" />
    <h1>Sign in to gossamer</h1>
    ${hasToken() && html`<${Notice} tone="bad">This token was not accepted.<//>`}
    <label>Token <input name="token" type="password" required autofocus pattern="[ -~]+" /></label>
    <p class="hint">
      Run <code>gossamer web</code> in a terminal on the node's machine, and open or paste its link.
      ${" "}If the page was started with <code>--web-tokens</code>, paste one of those.
    </p>
    <button class="primary">Sign in</button>
  </form>`;
}

function Connected() {
  const session = useLive("session", {}, 10_000);
  if (session.error?.status === 403 && hasToken()) return html`<${SignIn} />`;
  return html`<${Live} of=${session}>
    ${(data) => html`<${Session.Provider} value=${data}><${Frame} session=${data} /><//>`}
  <//>`;
}

function App() {
  const [needsToken, setNeedsToken] = useState(false);
  useEffect(() => events.addEventListener("unauthorized", () => setNeedsToken(true)), []);
  return needsToken ? html`<${SignIn} />` : html`<${Connected} />`;
}

takeTokenOfLink();
addEventListener("hashchange", () => takeTokenOfLink() && location.reload());
render(html`<${App} />`, document.body.appendChild(document.createElement("div")));

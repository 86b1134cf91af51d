// The parts that all views are made of.

import { Session } from "./api.js";
import { ago, count, moment, names, sentence } from "./format.js";
import { html, useContext, useErrorBoundary, useLayoutEffect, useRef, useState } from "./preact.js";

const VALUE_CHARS = 4000; // are shown of a value, until the reader asks for all

export const ENDED = ["completed", "failed", "canceled", "rejected"];

const TONES = new Map(
  Object.entries({
    good: "alive completed active ok running",
    busy: "processing initializing checkpointing open working",
    warn: "suspect waiting_input waiting_auth retrying recovering timeout draining maintenance stopping not_ready held blocked",
    bad: "crashed unreachable failed rejected disconnected full bad stopped unusable",
  }).flatMap(([tone, states]) => states.split(" ").map((state) => [state, tone])),
);

/** The class for the colour of a state. */
export const toneOf = (state) => TONES.get(state) ?? "idle";

export const Badge = ({ state }) => html`<span class="badge ${toneOf(state)}">${state.replace("_", " ")}</span>`;

export const When = ({ ms }) => html`<time title=${moment(ms)}>${ago(ms)}</time>`;

export const Empty = ({ title, children }) => html`<div class="empty"><b>${title}</b><p>${children}</p></div>`;

export const Notice = ({ tone = "warn", children }) =>
  html`<div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>${children}</div>`;

export const Problem = ({ error }) =>
  error && html`<${Notice} tone="bad">${sentence(error.message)}${error.remedy && `: ${error.remedy}`}<//>`;

/** Names the members whose part of an answer is missing. */
export const Missing = ({ members, children }) =>
  members?.length > 0 &&
  html`<p class="missing">
    <bdi>${names(members)}</bdi> ${members.length === 1 ? "does" : "do"} not report. ${children}
  </p>`;

export const ReadOnly = ({ children }) =>
  html`<p class="hint">This page is read-only. To ${children}, start it with <code>--web-write</code>.</p>`;

/** A button that is disabled on a read-only page. */
export function WriteButton({ kind, isBusy, onClick, children }) {
  const { may_write } = useContext(Session);
  return html`<button class=${kind} disabled=${!may_write || isBusy} title=${may_write ? null : "Needs --web-write"}
    onClick=${onClick}>${children}</button>`;
}

export function Heading({ title, above, badge, children }) {
  useLayoutEffect(() => void (document.title = `${title} · gossamer`), [title]);
  return html`<header class="heading">
    <div>
      ${above && html`<a class="above" href=${above.href}>‹ ${above.text}</a>`}
      <h1><bdi>${title}</bdi> ${badge && html`<${Badge} state=${badge} />`}</h1>
    </div>
    <div class="tools">${children}</div>
  </header>`;
}

export const Card = ({ title, aside, id, children }) =>
  html`<section class="card" id=${id}>
    ${title && html`<header><h2><bdi>${title}</bdi></h2>${aside && html`<div class="aside">${aside}</div>`}</header>`}
    ${children}
  </section>`;

/** Figures, each as [label, value, tone]. */
export const Tiles = ({ items }) =>
  html`<dl class="tiles">
    ${items.map(([label, value, tone]) => html`<div><dt>${label}</dt><dd class=${tone}>${value}</dd></div>`)}
  </dl>`;

/** Pairs of a label and a value. Those without a value are left out. */
export const Facts = ({ items }) =>
  html`<dl class="facts">
    ${items.map(([label, value]) => (value ? html`<div><dt>${label}</dt><dd>${value}</dd></div>` : null))}
  </dl>`;

/** Links of which one is current, each as [text, address, isCurrent]. */
export const Tabs = ({ label, items }) =>
  html`<nav class="segments" aria-label=${label}>
    ${items.map(([text, href, isCurrent]) => html`<a href=${href} aria-current=${isCurrent ? "true" : null}>${text}</a>`)}
  </nav>`;

/** Each column is [title, cell of a row, classes]. Columns of the class "wide" are hidden on a phone. */
export const Table = ({ columns, rows, keyOf }) =>
  html`<div class="scroll">
    <table>
      <thead><tr>${columns.map(([title, , kind]) => html`<th class=${kind} scope="col">${title}</th>`)}</tr></thead>
      <tbody>
        ${rows.map(
          (row) => html`<tr key=${keyOf(row)}>
            ${columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`)}
          </tr>`,
        )}
      </tbody>
    </table>
  </div>`;

export const ROWS_MAX = 1000; // in one answer of the node

/** The end of a list that has more rows. */
export const More = ({ shown, onMore, hasFilter, max = ROWS_MAX }) =>
  html`<footer class="more">
    ${shown < max
      ? html`<button onClick=${() => onMore(Math.min(2 * shown, max))}>Show more</button>`
      : `These are the first ${count(shown)}.${hasFilter ? " Use a filter to find others." : ""}`}
  </footer>`;

/** A table of rows that are all known, and are shown in parts. */
export function LongTable({ rows, first = 25, ...table }) {
  const [limit, setLimit] = useState(first);
  return html`<${Table} rows=${rows.slice(0, limit)} ...${table} />
    ${rows.length > limit && html`<${More} shown=${limit} onMore=${setLimit} max=${rows.length} />`}`;
}

export const Search = ({ label, value, onSearch }) =>
  html`<input type="search" aria-label=${label} placeholder=${label} value=${value} maxlength="256"
    onInput=${(event) => onSearch(event.target.value)} />`;

/** A long text, such as a traceback, or a value as the server has written it. */
export function Value({ text }) {
  const [isWhole, setWhole] = useState(false);
  const isCut = !isWhole && text.length > VALUE_CHARS;
  return html`<pre tabindex="0">${isCut ? `${text.slice(0, VALUE_CHARS)}…` : text}</pre>
    ${isCut && html`<button onClick=${() => setWhole(true)}>Show all ${count(text.length)} characters</button>`}`;
}

/** Shows `children(data)` of a `useLive` once it has data, and its error. The frame of the page reports an outage. */
export function Live({ of, children }) {
  if (of.data === undefined) {
    return of.error ? html`<${Problem} error=${of.error} />` : html`<p class="loading" role="status">Loading…</p>`;
  }
  return html`${!of.error?.isOutage && html`<${Problem} error=${of.error} />`}${children(of.data)}`;
}

/** Keeps the rest of the page usable if its children cannot be drawn. */
export function Guard({ children }) {
  const [error, reset] = useErrorBoundary((failed) => console.error(failed));
  if (!error) return children;
  return html`<${Notice} tone="bad">
    This cannot be shown: ${String(error)} <button onClick=${reset}>Try again</button>
  <//>`;
}

/** A ref for an element, and the width of that element. */
export function useWidth() {
  const ref = useRef(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry.contentRect.width));
    observer.observe(ref.current);
    return () => observer.disconnect();
  }, []);
  return [ref, width];
}

// Requests to the server, and the hooks that repeat them while the page is visible.

import { createContext, useEffect, useState } from "./preact.js";

const TOKEN = "gossamer.token";
const IDLE_FACTOR = 10; // after two slow answers in a row, the pause is this many times their duration,
const SLOWDOWN_MAX = 5; // and at most this many times the usual pause
const SKEW_MIN_MS = 3000; // the header Date has whole seconds

// Time limits. The server cancels the work of a request that the page gives up.
const PULSES = ["status", "session"]; // a node answers these at once, so a late answer is an outage
const [PULSE_MS, READ_MS] = [8000, 30_000];
const WRITE_MS = 130_000; // the server reports its own limit first
const WATCH_MS = 50_000; // above a statement's usual limit of 30 s, and below the 60 s after which proxies give up

const WATCH_PAUSE_MS = 250; // people read no faster
const OUTAGE_PAUSE_MS = 2000;
const UNCERTAIN = "check whether it had its effect before you repeat it";

/** Reports "changed" after a write, and "unauthorized" if a token is needed. */
export const events = new EventTarget();

/** What the server answers to "session". */
export const Session = createContext({ may_write: false, actions: [] });

let skewMs = 0;

/** The time in milliseconds by the server's clock. */
export const now = () => Date.now() + skewMs;

export class Failure extends Error {
  constructor(status, text, remedy) {
    super(text);
    this.status = status;
    this.remedy = remedy;
  }

  /** Whether the server or its node is away, as opposed to refusing one request. */
  get isOutage() {
    return this.status === 0 || this.status >= 502;
  }
}

// A typed token ends with its tab. That of a link stays, so that bookmarks and new tabs open too.
// A cookie would also go to the servers of other users, on other ports of this host.
const storedToken = () => sessionStorage.getItem(TOKEN) ?? localStorage.getItem(TOKEN);

export const hasToken = () => storedToken() !== null;

/** The token in a link that a node has printed, or undefined. */
export const tokenIn = (text) => text.match(/#token=([\w-]+)$/)?.[1];

export function signIn(token) {
  sessionStorage.setItem(TOKEN, token);
  location.reload();
}

export function signOut() {
  for (const storage of [sessionStorage, localStorage]) storage.removeItem(TOKEN);
  location.reload();
}

/** Moves the token out of the address, which people copy and share. Returns whether there was one. */
export function takeTokenOfLink() {
  const token = tokenIn(location.hash);
  if (!token) return false;
  sessionStorage.removeItem(TOKEN);
  localStorage.setItem(TOKEN, token);
  history.replaceState(null, "", "#/");
  return true;
}

function withLargeIntegers(_, value) {
  const isTagged = typeof value?.$int === "string" && /^-?\d+$/.test(value.$int) && Object.keys(value).length === 1;
  return isTagged ? BigInt(value.$int) : value;
}

/** The answer to one request, within `limitMs` or until the signal `stopped` of a read. Throws a Failure. */
async function ask(name, fields, limitMs, stopped) {
  const late = AbortSignal.timeout(limitMs);
  const signal = stopped ? AbortSignal.any([stopped, late]) : late;
  const headers = { "Content-Type": "application/json" };
  if (hasToken()) headers.Authorization = `Bearer ${storedToken()}`;
  let response, text;
  try {
    response = await fetch(`api/${name}`, { method: "POST", headers, body: JSON.stringify(fields), signal });
    text = await response.text();
  } catch {
    if (!late.aborted) throw new Failure(0, "the server of this page does not answer", "check that it still runs");
    const text = `the node has not answered for ${limitMs / 1000} s`;
    const remedy = stopped ? "it may be frozen or overloaded" : UNCERTAIN;
    throw new Failure(PULSES.includes(name) ? 0 : 408, text, remedy);
  }
  const skew = Date.parse(response.headers.get("Date")) - Date.now();
  skewMs = Math.abs(skew) > SKEW_MIN_MS ? skew : 0;
  if (response.status === 401) events.dispatchEvent(new Event("unauthorized"));
  let value;
  try {
    value = JSON.parse(text, withLargeIntegers);
  } catch {
    throw new Failure(response.status, `the server answered with status ${response.status}`, "see its output");
  }
  if (!response.ok) throw new Failure(response.status, value.error, value.remedy);
  return value;
}

/**
 * The latest `data` and `error` of a request that is repeated about every `everyMs`, and less often if it is slow.
 * A hidden page sends nothing, nor does a `name` of null.
 * The former data stays during an error, and while `isLoading` other fields.
 */
export function useLive(name, fields = {}, everyMs = 2000) {
  const key = JSON.stringify([name, fields]);
  const [state, setState] = useState({});
  useEffect(() => {
    let timer, running;
    let tookMs = 0;
    const stop = () => {
      clearTimeout(timer);
      running?.abort();
    };
    async function load() {
      stop();
      if (document.hidden || name === null) return;
      const { signal } = (running = new AbortController());
      const began = performance.now();
      const outcome = await ask(name, fields, PULSES.includes(name) ? PULSE_MS : READ_MS, signal).then(
        (data) => ({ data, error: undefined }),
        (error) => ({ error }),
      );
      if (signal.aborted) return;
      setState((former) => ({ ...former, ...outcome, key }));
      const formerMs = tookMs;
      tookMs = outcome.error?.isOutage ? 0 : performance.now() - began;
      const rest = Math.min(IDLE_FACTOR * Math.min(formerMs, tookMs), SLOWDOWN_MAX * everyMs);
      timer = setTimeout(load, Math.max(everyMs, rest));
    }
    load();
    events.addEventListener("changed", load);
    document.addEventListener("visibilitychange", load);
    return () => {
      stop();
      events.removeEventListener("changed", load);
      document.removeEventListener("visibilitychange", load);
    };
  }, [key, everyMs]);
  return { ...state, isLoading: state.key !== key };
}

/**
 * Like `useLive`, for a request that waits until its answer differs from the one that the page has `seen`.
 * It is repeated after an outage. Any other error ends it, since it may have cost the node a lot.
 */
export function useWatched(name, fields) {
  const key = JSON.stringify([name, fields]);
  const [state, setState] = useState({});
  useEffect(() => {
    let timer, running, seen;
    let hasEnded = false;
    const stop = () => {
      clearTimeout(timer);
      running?.abort();
    };
    async function load() {
      stop();
      if (document.hidden || hasEnded) return;
      const { signal } = (running = new AbortController());
      const outcome = await ask(name, { ...fields, seen }, WATCH_MS, signal).then(
        (data) => ({ data, error: undefined }),
        (error) => ({ error }),
      );
      if (signal.aborted) return;
      const isUnchanged = seen && outcome.error?.status === 408;
      seen = outcome.data?.seen; // a request without it is answered at once, which shows that the node is there
      if (!isUnchanged) {
        setState((former) => ({ ...former, ...outcome }));
        hasEnded = Boolean(outcome.error) && !outcome.error.isOutage;
      }
      timer = setTimeout(load, outcome.error?.isOutage ? OUTAGE_PAUSE_MS : WATCH_PAUSE_MS);
    }
    load();
    document.addEventListener("visibilitychange", load);
    return () => {
      stop();
      document.removeEventListener("visibilitychange", load);
    };
  }, [key]);
  return state;
}

/** The answer to a request that is sent once. Throws a Failure. */
export const read = (name, fields, stopped) => ask(name, fields, READ_MS, stopped);

/**
 * The answer to a request that changes something. Throws a Failure. That may be shown long after an outage, so it says
 * what became of the request. The frame of the page says whether the outage lasts.
 */
export async function write(name, fields) {
  try {
    return await ask(name, fields, WRITE_MS);
  } catch (failed) {
    throw failed.isOutage ? new Failure(failed.status, "this request got no answer", UNCERTAIN) : failed;
  }
}

/** A request that a person sends: `run(name, fields)` returns whether it succeeded, and refreshes all views. */
export function useAction() {
  const [state, setState] = useState({});
  async function run(name, fields) {
    setState({ isBusy: true });
    const began = performance.now();
    const outcome = await write(name, fields).then(
      (data) => ({ data, isDone: true, tookMs: performance.now() - began }),
      (error) => ({ error }),
    );
    setState(outcome);
    events.dispatchEvent(new Event("changed"));
    return !outcome.error;
  }
  return { ...state, run };
}

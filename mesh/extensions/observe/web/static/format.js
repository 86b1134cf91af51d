// Numbers, times and names as people read them. A missing figure is a dash.

import { now } from "./api.js";

const NONE = "–";
const NAMED_MAX = 5;
const whole = new Intl.NumberFormat("en");
const brief = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });

export const count = (number) => (number == null ? NONE : whole.format(number));
export const figure = (number) => (number == null ? NONE : brief.format(number));
export const percent = (share) => (share == null ? NONE : `${figure(100 * share)}%`);
export const counted = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;
export const sum = (numbers) => numbers.reduce((total, each) => total + (each ?? 0), 0);
export const largest = (numbers, least = 0) => numbers.reduce((most, each) => Math.max(most, each ?? least), least);
export const shorten = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);

export function bytes(number) {
  if (number == null) return NONE;
  const power = Math.max(0, Math.min(4, Math.floor(Math.log10(number || 1) / 3)));
  return `${figure(number / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export function duration(ms) {
  if (ms == null) return NONE;
  if (ms < 999.5) return `${ms < 10 ? +ms.toFixed(2) : Math.round(ms)} ms`;
  if (ms < 60_000) return `${+(ms / 1000).toFixed(ms < 10_000 ? 2 : 1)} s`;
  const [seconds, minutes, hours] = [1e3, 6e4, 36e5].map((unit) => Math.floor(ms / unit));
  if (minutes < 60) return `${minutes} min ${seconds % 60} s`;
  return hours < 24 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

export const seconds = (number) => duration(number == null ? null : 1000 * number);

/** A duration in its largest unit. */
export function roughly(ms) {
  const [unit, name] = [[864e5, "d"], [36e5, "h"], [6e4, "min"]].find(([each]) => ms >= each) ?? [1e3, "s"];
  return `${Math.max(0, Math.floor(ms / unit))} ${name}`;
}

export const ago = (ms) => (ms ? `${roughly(now() - ms)} ago` : NONE);
export const moment = (ms) => (ms ? new Date(Number(ms)).toLocaleString() : NONE);
export const clock = (ms) => new Date(ms).toLocaleTimeString([], { hour12: false });

export function names(all) {
  const more = all.length - NAMED_MAX;
  return all.slice(0, NAMED_MAX).join(", ") + (more > 0 ? ` and ${count(more)} more` : "");
}

/** JSON, in which a large integer keeps its digits. `indent` is null for one line. */
export function json(value, indent = "") {
  if (typeof value === "bigint") return String(value);
  if (value === null || typeof value !== "object") return JSON.stringify(value) ?? "null";
  const [open, close] = Array.isArray(value) ? "[]" : "{}";
  const inner = indent === null ? null : `${indent}  `;
  const parts = Object.entries(value).map(
    ([key, each]) => (open === "{" ? `${JSON.stringify(key)}: ` : "") + json(each, inner),
  );
  const line = parts.join(", ");
  if (indent === null || (line.length < 60 && !line.includes("\n"))) return open + line + close;
  return `${open}\n${inner}${parts.join(`,\n${inner}`)}\n${indent}${close}`;
}

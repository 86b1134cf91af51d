// A form that is made from a JSON schema. The node checks the value; the form only helps to write it.

import { json } from "./format.js";
import { html, useId, useMemo, useState } from "./preact.js";

// A peer wrote the schema, and it may refer to itself. What is beyond these limits is entered as JSON.
const DEPTH_MAX = 4;
const FIELDS_MAX = 100;
const REFERENCES_MAX = 20;

const PATTERNS = { integer: String.raw`\s*-?(0|[1-9]\d*)\s*`, number: String.raw`\s*-?(0|[1-9]\d*)(\.\d+)?([eE][+\-]?\d+)?\s*` };
const LONG_DECIMAL = /^-?(?=[\d.]{17})\d+\.\d+$/; // a float would round it
const EXAMPLES = new Map([["date-time", "2030-01-31T09:00:00Z"], ["date", "2030-01-31"], ["time", "09:00:00"], ["duration", "PT1H30M"]]);

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
const textOf = (value) => (typeof value === "string" ? value : json(value, null));

function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** `given` without references, and without null as an alternative. `definitions` collects those that it passes. */
function resolved(given, definitions) {
  let schema = isObject(given) ? given : {};
  let isNullable = false;
  for (let step = 0; step < REFERENCES_MAX; step++) {
    const { $ref, $defs, anyOf, oneOf, ...rest } = schema;
    for (const [name, each] of Object.entries($defs ?? {})) definitions.set(`#/$defs/${name}`, each);
    const options = [anyOf ?? oneOf ?? []].flat();
    const others = options.filter((each) => each?.type !== "null");
    isNullable ||= others.length < options.length;
    if ($ref) schema = { ...definitions.get($ref), ...rest };
    else if (others.length === 1) schema = { ...others[0], ...rest };
    else return { ...rest, isNullable, isUnion: others.length > 1, takesText: others.some((each) => each?.type === "string") };
  }
  return {};
}

/** The description of the field for `given`: its `kind`, and the fields of its `parts` if it is an object. */
function fieldOf(given, label, isRequired = true, depth = 0, shared = { definitions: new Map(), count: 0 }) {
  const schema = resolved(given, shared.definitions);
  const field = { schema, label, isRequired, name: `field-${shared.count++}` };
  const type = schema.isUnion ? null : schema.type;
  const choices = "const" in schema ? [schema.const] : schema.enum;
  if (Array.isArray(choices)) return { ...field, kind: "choice", choices };
  if (["boolean", "string", "integer", "number"].includes(type)) return { ...field, kind: type };
  const properties = type === "object" && isObject(schema.properties) ? Object.entries(schema.properties) : null;
  const isWhole = isRequired && !schema.isNullable;
  if (!properties || !isWhole || depth >= DEPTH_MAX || shared.count + properties.length > FIELDS_MAX) {
    return { ...field, kind: ["object", "array"].includes(type) ? "json" : "any" };
  }
  const required = [schema.required ?? []].flat();
  const rank = ([name]) => (required.includes(name) ? required.indexOf(name) : required.length);
  const parts = properties
    .sort((one, other) => rank(one) - rank(other))
    .map(([name, each]) => fieldOf(each, name, required.includes(name), depth + 1, shared));
  return { ...field, kind: "object", parts };
}

/** The value in the form, or undefined for an optional field that is empty. The server parses each {$json}. */
function read(field, data) {
  if (field.kind === "object") return Object.fromEntries(field.parts.map((part) => [part.label, read(part, data)]));
  const text = data.get(field.name) ?? "";
  if (text === "") return field.isRequired ? null : undefined;
  if (field.kind === "choice") return { $json: json(field.choices[text]) };
  if (field.kind === "string" && field.schema.format === "decimal") return text.trim();
  if (field.kind === "string") return field.schema.contentEncoding === "base64" ? { $bytes: text } : text;
  if (field.schema.takesText && LONG_DECIMAL.test(text.trim())) return text.trim(); // an imported Decimal has no format
  return field.kind === "any" && !isJson(text) ? text : { $json: text };
}

/** The same value as the text of JSON. */
function written(field, data, indent = "") {
  if (field.kind !== "object") {
    const value = read(field, data);
    return value?.$json ?? JSON.stringify(value);
  }
  const lines = field.parts.flatMap((part) => {
    const text = written(part, data, `${indent}  `);
    return text === undefined ? [] : [`\n${indent}  ${JSON.stringify(part.label)}: ${text}`];
  });
  return lines.length ? `{${lines.join(",")}\n${indent}}` : "{}";
}

function hintOf({ kind, schema }) {
  if (kind === "any") return "JSON, or else text";
  if (kind === "json") return schema.type === "array" ? "a JSON array" : schema.type ? "a JSON object" : "JSON";
  if (kind === "string") return textOf(schema.contentEncoding ?? schema.format ?? "text");
  return kind in PATTERNS ? kind : "";
}

/** Enter sends a text of one line, as in any form. Shift+Enter begins a second line. */
function submitOnEnter(event) {
  const { key, shiftKey, isComposing, repeat, target } = event;
  if (key !== "Enter" || shiftKey || isComposing || target.value.includes("\n")) return;
  event.preventDefault();
  if (!repeat) target.form.requestSubmit();
}

function Control({ field, id }) {
  const { kind, schema, name } = field;
  const required = field.isRequired && !schema.isNullable;
  const preset = schema.default == null ? null : textOf(schema.default);
  const common = { id, name, required };
  if (kind === "boolean") {
    const options = [["true", "Yes"], ["false", "No"], ...(required ? [] : [["", preset ? `Default (${preset})` : "Not set"]])];
    return html`<div class="choices" role="radiogroup" aria-labelledby="${id}-label">
      ${options.map(
        ([value, text]) => html`<label>
          <input type="radio" name=${name} value=${value} required=${required} defaultChecked=${value === ""} /> ${text}
        </label>`,
      )}
    </div>`;
  }
  if (kind === "choice") {
    return html`<select ...${common}>
      <option value="">${required ? "Choose…" : preset ? `Default (${preset})` : "Not set"}</option>
      ${field.choices.map((each, at) => html`<option value=${at}>${textOf(each)}</option>`)}
    </select>`;
  }
  if (kind in PATTERNS) return html`<input ...${common} pattern=${PATTERNS[kind]} title=${kind} placeholder=${preset} />`;
  const check = ({ target }) =>
    target.setCustomValidity(kind === "json" && target.value && !isJson(target.value) ? "This is not valid JSON." : "");
  return html`<textarea ...${common} class=${kind} rows="1" spellcheck=${kind === "string"} onInput=${check}
    onKeyDown=${kind === "json" ? null : submitOnEnter} title=${kind === "json" ? null : "Shift+Enter adds a line"}
    defaultValue=${field.text} placeholder=${preset ?? EXAMPLES.get(schema.format)} />`;
}

function Field({ field, isTop }) {
  const id = useId();
  const about = typeof field.schema.description === "string" && html`<p class="hint">${field.schema.description}</p>`;
  if (field.kind === "object") {
    const parts = field.parts.map((part) => html`<${Field} field=${part} />`);
    return isTop ? parts : html`<fieldset><legend>${field.label}</legend>${about}${parts}</fieldset>`;
  }
  const notes = [hintOf(field), !field.isRequired && "optional"].filter(Boolean).join(", ");
  return html`<div class="field">
    <label for=${id} id="${id}-label"><bdi>${field.label}</bdi> <small>${notes}</small></label>
    <${Control} field=${field} id=${id} />
    ${about}
  </div>`;
}

/**
 * Calls `onSubmit` with the value. `children` are further buttons. What was typed stays when the page refreshes.
 * The fields and the JSON are both kept while the other is shown. The JSON is written anew if the fields have changed.
 */
export function SchemaForm({ schema, label, submit, isBusy, onSubmit, children }) {
  const [isRaw, setRaw] = useState(false);
  const [text, setText] = useState(null);
  const key = json(schema ?? null, null);
  const made = useMemo(() => fieldOf(schema, label), [key]);
  const raw = { ...made, kind: "json", schema: {}, text };
  function toggle({ target }) {
    if (!isRaw) setText(written(made, new FormData(target.form)));
    setRaw(!isRaw);
  }
  function send(event) {
    event.preventDefault();
    if (!isBusy) onSubmit({ $form: read(isRaw ? raw : made, new FormData(event.target)), $schema: key });
  }
  return html`<form class="form" onSubmit=${send} key=${key}>
    <fieldset class="mode" disabled=${isRaw}><${Field} field=${made} isTop /></fieldset>
    ${text !== null && html`<fieldset class="mode" disabled=${!isRaw} key=${text}><${Field} field=${raw} isTop /></fieldset>`}
    <div class="buttons">
      <button class="primary" aria-disabled=${Boolean(isBusy)}>${isBusy ? "Sending…" : submit}</button>
      ${children}
      ${!["any", "json"].includes(made.kind) &&
      html`<button type="button" class="quiet" onClick=${toggle}>${isRaw ? "Use the form" : "Write JSON"}</button>`}
    </div>
  </form>`;
}

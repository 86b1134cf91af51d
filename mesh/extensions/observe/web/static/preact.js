// Preact with templates instead of JSX. A value in a template becomes text or an attribute, and is never parsed.

import htm from "./vendor/htm.js";
import { h, options } from "./vendor/preact.js";

export { createContext, render } from "./vendor/preact.js";
export * from "./vendor/hooks.js";
export const html = htm.bind(h);

// These characters reorder the text around them, so that a value would read as another one. They are shown as escapes.
const escaped = (text) => text.replace(/\p{Bidi_Control}/gu, (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`);

const formerHook = options.vnode;
options.vnode = (node) => {
  if (typeof node.props === "string") node.props = escaped(node.props);
  else if (typeof node.type === "string") {
    for (const name of ["title", "placeholder"]) if (typeof node.props[name] === "string") node.props[name] = escaped(node.props[name]);
  }
  formerHook?.(node);
};

// Tiptap and CodeMirror, bound to rooms as their manuals show. The query names the server and the user.
import {Editor} from "@tiptap/core";
import Collaboration from "@tiptap/extension-collaboration";
import Caret from "@tiptap/extension-collaboration-caret";
import StarterKit from "@tiptap/starter-kit";
import {EditorView, minimalSetup} from "codemirror";
import {yCollab} from "y-codemirror.next";
import {WebsocketProvider} from "y-websocket";
import * as Y from "yjs";

const query = new URLSearchParams(location.search);
const user = {name: query.get("user"), color: "#3366cc"};
const connect = room => new WebsocketProvider(query.get("server"), room, new Y.Doc());

const rich = connect("notes/rich");
const tiptap = new Editor({
  element: document.body.appendChild(document.createElement("div")),
  extensions: [
    StarterKit.configure({undoRedo: false}),
    Collaboration.configure({document: rich.doc}),
    Caret.configure({provider: rich, user}),
  ],
});

const code = connect("code");
code.awareness.setLocalStateField("user", user);
const codemirror = new EditorView({
  parent: document.body,
  extensions: [minimalSetup, yCollab(code.doc.getText("text"), code.awareness)],
});

async function codeHash() {
  const hash = await crypto.subtle.digest("SHA-256", new TextEncoder().encode(codemirror.state.doc.toString()));
  return btoa(String.fromCharCode(...new Uint8Array(hash)));
}

Object.assign(window, {rich, tiptap, code, codemirror, codeHash, connect});

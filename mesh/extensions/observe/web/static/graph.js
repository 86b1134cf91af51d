// The picture of the mesh: members on a ring, their links, and those that cannot be reached beyond a partition.

import { duration, shorten } from "./format.js";
import { toneOf, useWidth } from "./parts.js";
import { html, useState } from "./preact.js";
import { link } from "./route.js";

const FEW = 8; // up to this many members are drawn large
const LABEL_PX = 11; // the least distance on a ring at which all names fit
const TIMED_MAX = 12; // links that are labelled with their round-trip times at once
const SYMBOLS = { crashed: "✕", suspect: "?", unreachable: "?" };

/** Places `members` on a ring in a box. */
function ring(members, { x, y, width, height }, isFew) {
  const centre = { x: x + width / 2, y: y + height / 2 };
  const within = (margin) => Math.max(10, Math.min(width, height) / 2 - margin);
  const isNamed = isFew || (2 * Math.PI * within(78)) / members.length >= LABEL_PX;
  const radius = members.length === 1 ? 0 : Math.min(within(isFew ? 54 : isNamed ? 78 : 24), 40 + 28 * members.length);
  const isPair = members.length === 2 && width >= height; // side by side
  const stretch = isFew ? Math.max(1, Math.min(1.5, (width / 2 - 60) / (radius || 1))) : 1;
  const size = isFew ? 19 : Math.max(2.5, Math.min(9, (radius * 2.1) / members.length || 9));
  const sink = isFew && members.length % 2 ? (radius * (1 - Math.cos(Math.PI / members.length))) / 2 : 0;
  return members.map((member, at) => {
    const angle = (2 * Math.PI * at) / members.length - (isPair ? Math.PI : Math.PI / 2);
    const place = { x: centre.x + (isPair ? Math.min(width / 4, 150) : stretch * radius) * Math.cos(angle), y: centre.y + sink + radius * Math.sin(angle) };
    return { ...member, ...place, angle, size, centre, isNamed, isUpright: isFew || members.length <= 2 };
  });
}

/** The places of all members, the height of the picture, and the line of the partition if there is one. */
function layout(members, width) {
  const beyond = members.filter((each) => each.condition === "unreachable");
  const here = members.filter((each) => !beyond.includes(each));
  const isFew = members.length <= FEW;
  const tall = Math.min(isFew ? 380 : 620, Math.max(width, 300));
  if (!beyond.length) return { height: tall, isFew, nodes: ring(here, { x: 0, y: 0, width, height: tall }, isFew) };
  const share = Math.max(0.3, Math.min(0.5, beyond.length / members.length));
  const isStacked = width < 560;
  const at = isStacked ? tall : width * (1 - share);
  const height = isStacked ? tall + (beyond.length <= 2 ? 140 : 0.75 * tall) : tall;
  const [near, far] = isStacked
    ? [{ x: 0, y: 0, width, height: at }, { x: 0, y: at, width, height: height - at }]
    : [{ x: 0, y: 0, width: at, height }, { x: at, y: 0, width: width - at, height }];
  return { height, isFew, far, isStacked, nodes: [...ring(here, near, isFew), ...ring(beyond, far, isFew)] };
}

function Partition({ far, isStacked }) {
  const teeth = Math.ceil((isStacked ? far.width : far.height) / 14);
  const points = Array.from({ length: teeth + 1 }, (_, at) => {
    const across = at % 2 ? 5 : -5;
    return isStacked ? [14 * at, far.y + across] : [far.x + across, 14 * at];
  }).join(" ");
  const corners = `${far.x + far.width},${far.y + far.height} ${isStacked ? `0,${far.y + far.height}` : `${far.x + far.width},0`}`;
  return html`<g class="cut">
    <polygon points="${points} ${corners}" />
    <polyline points=${points} />
    <text x=${far.x + 18} y=${far.y + 28}>Unreachable</text>
  </g>`;
}

function Label({ node, text }) {
  if (node.isUpright) {
    const isAbove = node.y < node.centre.y - 1;
    return html`<text class="name" y=${isAbove ? -node.size - 11 : node.size + 20} text-anchor="middle">${text}</text>`;
  }
  const isLeft = Math.cos(node.angle) < -1e-9;
  const turn = (node.angle * 180) / Math.PI + (isLeft ? 180 : 0);
  return html`<text class="name small" transform="rotate(${turn})" x=${(isLeft ? -1 : 1) * (node.size + 6)} dy="0.35em"
    text-anchor=${isLeft ? "end" : "start"}>${text}</text>`;
}

/** `chosen` is the id of the member whose links stand out. */
export function Graph({ topology, chosen }) {
  const [ref, width] = useWidth();
  const [hovered, setHovered] = useState(null);
  const shown = topology.members.filter((each) => !["left", "retired"].includes(each.condition));
  const { nodes, height, isFew, far, isStacked } = layout(shown, width);
  const places = new Map(nodes.map((each) => [each.id, each]));
  const focus = places.has(hovered) ? hovered : places.has(chosen) ? chosen : null;
  const links = topology.links.map(({ ends, rtt_ms }) => {
    const [one, other] = ends.map((id) => places.get(id));
    const pull = isFew ? 0 : 0.55; // bends the many links of a large mesh, so that those of neighbours can be seen
    const bend = (axis) => ((1 - pull) * (one[axis] + other[axis])) / 2 + pull * one.centre[axis];
    const isAcross = Math.abs(Math.abs(one.angle - other.angle) - Math.PI) < 1e-6 && nodes.length > 3;
    const awayFromFocus = ends[0] === focus ? 0.88 : 0.12;
    const at = focus && !isFew ? awayFromFocus : isAcross ? 0.32 : 0.5; // the place of the label, where others are not
    const middle = (axis) => (1 - at) ** 2 * one[axis] + 2 * at * (1 - at) * bend(axis) + at ** 2 * other[axis];
    const isDoubted = [one, other].some((each) => each.condition === "suspect");
    const path = `M${one.x} ${one.y}Q${bend("x")} ${bend("y")} ${other.x} ${other.y}`;
    return { ends, rtt_ms, path, isDoubted, x: middle("x"), y: middle("y"), isFocused: ends.includes(focus) };
  });
  const focused = links.filter((each) => each.isFocused);
  const near = new Set([focus, ...focused.flatMap((each) => each.ends)]);
  const timed = focus ? focused : links;
  return html`<div class="graph" ref=${ref}>
    ${width > 0 &&
    html`<svg width=${width} height=${height} class=${`${isFew ? "few" : "many"} ${focus ? "focused" : ""}`}
      role="img" aria-label="The members and their links. The table of members has the same facts.">
      ${far && html`<${Partition} far=${far} isStacked=${isStacked} />`}
      ${links.map(
        (each) => html`<path key=${each.ends.join()} d=${each.path}
          class="link ${each.isFocused ? "near" : ""} ${each.isDoubted ? "doubted" : ""}" />`,
      )}
      ${timed.length <= TIMED_MAX &&
      timed.map((each) => html`<text class="rtt" x=${each.x} y=${each.y} dy="0.35em">${duration(each.rtt_ms)}</text>`)}
      ${nodes.map(
        (node) => html`<a key=${node.id} tabindex="-1" href=${link("mesh", { node: node.id === chosen ? "" : node.id })}
          class="node ${toneOf(node.condition)} ${near.has(node.id) ? "near" : ""}" data-condition=${node.condition}
          onPointerEnter=${() => setHovered(node.id)} onPointerLeave=${() => setHovered(null)}>
          <g transform="translate(${node.x} ${node.y})">
            <title>${node.name}: ${node.condition}</title>
            ${node.id === topology.id && html`<circle class="own" r=${node.size + (isFew ? 5 : 3)} />`}
            <circle class="dot" r=${node.size} />
            ${isFew &&
            html`<text class="symbol" dy="0.35em">${SYMBOLS[node.condition] ?? [...node.name][0]?.toUpperCase()}</text>`}
            ${node.isNamed && html`<${Label} node=${node} text=${shorten(node.name, isFew ? 16 : 12)} />`}
          </g>
        </a>`,
      )}
    </svg>`}
    <ul class="legend">
      <li class="good">alive</li><li class="warn">suspect</li><li class="bad">crashed</li>
      <li class="bad hollow">unreachable</li><li class="own hollow">this node</li>
    </ul>
  </div>`;
}

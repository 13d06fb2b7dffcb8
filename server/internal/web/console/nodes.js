// The view of the nodes: which shards each one owns, and which shards are moving and why.
import { act } from "./actions.js";
import { apiWrite, post } from "./api.js";
import { ask, h, noCard, numeric, steady, table } from "./dom.js";
import { oneLine } from "./fields.js";
import { bytes, count, moment, name, plural, sentence, took } from "./format.js";
import { badge, heading } from "./parts.js";

const used = new Map(); // each node's CPU seconds at the previous refresh

const shown = 30; // maximum number of rows in a table

// sought holds the user's filters: part of a node's name, and a shard number.
const sought = { node: "", shard: "" };

const field = (label, of, show, properties) => h("p", {}, h("label", {}, label, h("input", { name: of, value: sought[of], ...properties, oninput: (event) => {
  sought[of] = event.target.value.trim();
  show();
} })));

export function nodes({ status, nodes: activities, asked, isCurrent }, show) {
  const many = status.nodes.length > shown;
  const listed = !many ? status.nodes :
    status.nodes.filter(({ node }) => node.includes(sought.node)).sort((a, b) => Number(a.state === "ready") - Number(b.state === "ready")).slice(0, shown);
  const ordered = steady("nodes", listed, ({ node }) => node);
  const isWhole = status.nodes.every(({ state }) => state !== "unreachable");
  const hasConsul = !status.nodes.every(({ state, lacksConsul }) => lacksConsul || state === "unreachable");
  const doing = new Map(activities.map((activity) => [activity.node, activity]));
  const processors = processorUse(status.nodes, asked);
  const inFlight = activities.reduce((sum, { messages }) => sum + Number(messages), 0);
  return [
    heading("Nodes", { note: [
      `The store is ${status.store}${status.durable ? "" : ", so all data is lost when the last node stops"}.`,
      inFlight > 0 && ` Messages in flight between grains: ${count(inFlight)}.`,
    ] }),
    h("section", {},
      many && field(`Showing ${listed.length} of ${plural(status.nodes.length, "node")}, starting with those that are not ready. Filter by name `, "node", show),
      table("nodes", "", ["Node", "State", ...numeric("Shards"), "Stopping", ...numeric("Actions")],
        ordered.map((node) => [page(doing.get(node.node)), state(node), count(node.shards), verdict(node, isWhole, isCurrent), Boolean(status.cluster) && actions(node, hasConsul)]))),
    h("section", {}, h("h2", {}, "Load"),
      table("load", "", ["Node", "Release", ...numeric("Operations/s", "p99", "CPU use", "Memory", "Free disk", "Grains in memory")],
        ordered.filter((node) => node.state !== "unreachable").map((node) => {
          const activity = doing.get(node.node);
          return [
            name(node.node), node.release && oneLine(name(node.release), node.release), count(activity.operations), took(activity.slowest),
            processors.get(node.node) ?? "–", bytes(node.memoryBytes), node.diskFreeBytes === undefined ? "–" : bytes(node.diskFreeBytes), count(activity.grains),
          ];
        }))),
    moves(status.nodes),
    status.cluster && arrivals(status, show),
    status.cluster && owners(listed, doing),
  ];
}

const replicas = { votes: "voter", copy: "non-voting replica", behind: "replica is behind", filling: "replica is being filled", failing: "replica cannot commit" };

const tones = { ready: "good", unreachable: "bad" };

export const isDrained = ({ state, shards }) => state === "draining" && !shards;

const state = (node) => [
  badge(tones[node.state] ?? "warn", isDrained(node) ? "drained" : node.state), replicas[node.replica] && h("small", {}, replicas[node.replica]),
];

// verdict shows whether a node may be stopped. It is no warning that a healthy cluster needs its ready nodes.
function verdict({ state, stop }, isWhole, isCurrent) {
  if (!stop || state === "unreachable") return false;
  if (!isCurrent) return [badge("dim", "Unknown"), h("small", {}, "Do not stop a node until this page is up to date.")];
  const tone = stop.safe ? "good" : stop.temporary ? "warn" : state !== "draining" && isWhole ? "dim" : "bad";
  return [badge(tone, stop.safe ? "Can be stopped" : stop.temporary ? "Do not stop yet" : "Do not stop"), h("small", {}, name(sentence(stop.reason)))];
}

// page links to the node's own console, which is useful if this node stops responding.
const page = ({ node, http }) => (!http || /^(0\.0\.0\.0|\[::\])?:/.test(http) ? name(node) : h("a", { href: `${location.protocol}//${http}/console/` }, name(node)));

function processorUse(nodes, now) {
  const shares = new Map();
  for (const { node, cpuSeconds } of nodes) {
    const last = used.get(node);
    if (last && now - last.now < 1000) { // the same response, rendered again
      shares.set(node, last.share);
      continue;
    }
    const share = last && cpuSeconds >= last.cpuSeconds ? `${count(Math.round((100_000 * (cpuSeconds - last.cpuSeconds)) / (now - last.now)))}%` : undefined;
    used.set(node, { cpuSeconds, now, share });
    shares.set(node, share);
  }
  return shares;
}

// Each order has the state that it asks for, its explanation, and its result.
const orders = {
  Drain: ["draining", "The node hands its shards to the other nodes, and accepts none until it restarts or you end the drain. Calls are still served. " +
    "Stop the node only when this page says that it can be stopped.", "The drain was started."],
  Cordon: ["cordoned", "The node keeps its shards but accepts no new ones, even after a restart.", "The node was cordoned."],
  Uncordon: ["ready", "The node accepts its share of the shards again.", "The node was uncordoned."],
  "End the drain": ["ready", "The node accepts its share of the shards again, even if it was cordoned before.", "The drain was ended."],
};

const ordersIn = { ready: ["Drain", "Cordon"], cordoned: ["Drain", "Uncordon"], draining: ["End the drain"] };

// actions returns the buttons for the orders, which Consul stores.
const actions = ({ node, state }, hasConsul) => ordersIn[state]?.map((order) => {
  const [wanted, explanation, done] = orders[order];
  const title = `${order} ${state === "draining" ? "of " : ""}${node}`;
  return h("button", { type: "button", "aria-label": title, disabled: !hasConsul, onclick: () => act({
    title, starts: wanted === "draining",
    confirm: () => ask([name(title), "?"], explanation, order),
    run: () => post(apiWrite("ClusterService/SetNodeState", { node, state: wanted })).then(() => done),
  }) }, order);
});

function moves(nodes) {
  const list = nodes.flatMap(({ node, state, moves }) => moves.map((move) => ({ ...move, from: node, why: state === "draining" ? "drain" : "balance", setback: move.why })));
  const received = nodes.filter((node) => node.movesReceived > 0);
  if (!list.length && !received.length) return noCard();
  return h("section", {}, h("h2", {}, "Moves"),
    h("p", {}, list.length ? `${plural(list.length, "shard")} moving to another node.` : "No shards are moving."),
    list.length > 0 && table("moves", "A drain moves all shards off a node; balancing evens out the shards across the nodes.", ["Shard", "From", "To", "Reason", "Rolled back"],
      list.slice(0, shown).map(({ shard, from, to, why, takenBack, setback }) =>
        [String(shard), name(from), to ? name(to) : "no node available", why, takenBack ? `${plural(takenBack, "time")}: ${setback}` : "never"])),
    received.slice(0, shown).map((node) => h("p", {}, name(node.node), ` recently received ${plural(node.movesReceived, "shard")}; calls to those shards waited ${took(node.movePauseMedian)} (median), ${took(node.movePauseLongest)} (max).`)));
}

const causes = { balance: " had more than its share", drain: " was drained or stopped", lost: " was lost: it crashed, hung or was cut off" };

function arrivals({ nodes, shardsTotal }, show) {
  if (!nodes.some((node) => node.arrivals.length > 0)) return noCard();
  const one = sought.shard !== "";
  const list = nodes.flatMap(({ node, arrivals }) => arrivals.map((arrival) => ({ ...arrival, to: node })))
    .filter(({ shards }) => !one || shards.includes(Number(sought.shard))).sort((a, b) => b.atMs - a.atMs);
  return h("section", {}, h("h2", {}, "Past moves"),
    field("Shard ", "shard", show, { inputmode: "numeric", placeholder: `0 to ${shardsTotal - 1}`, size: 10 }),
    !list.length ? h("p", {}, "No reachable node owns a matching shard.") :
    table("arrivals", "The last move of each shard, most recent first.", ["When", "Shards", "To", "Reason"],
      list.slice(0, shown).map(({ atMs, shards, from, to, why }) =>
        [moment(atMs), one ? `shard ${sought.shard}` : plural(shards.length, "shard"), name(to), h("span", {}, causes[why] ? [name(from || "another node"), causes[why]] : "no owner when this node started")])));
}

// owners omits the shards of a node that serves none, although it may still hold their locks.
const owners = (nodes, doing) => h("section", {}, h("h2", {}, "Shard owners"),
  h("dl", { class: "fields" }, nodes.map(({ node, shards }) =>
    [h("dt", {}, name(node)), h("dd", {}, (shards > 0 && doing.get(node).shards.replaceAll(" ", ", ").replaceAll("-", "–")) || "none")])));

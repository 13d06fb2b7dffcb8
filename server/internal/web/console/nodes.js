// The view of the nodes: which shards each one owns, and which shards are moving and why.
import { act } from "./actions.js";
import { call } from "./api.js";
import { ask, h, noCard, numeric, steady, table } from "./dom.js";
import { bytes, count, moment, name, plural, took } from "./format.js";
import { badge, heading } from "./parts.js";

const used = new Map(); // each node's CPU seconds at the previous refresh

const shown = 30; // maximum number of rows in a table

// sought holds the user's filters: part of a node's name, and a shard number.
const sought = { node: "", shard: "" };

const field = (label, of, show, properties) => h("p", {}, h("label", {}, label, h("input", { name: of, value: sought[of], ...properties, oninput: (event) => {
  sought[of] = event.target.value.trim();
  show();
} })));

export function nodes({ status, nodes: activities, asked }, show) {
  const many = status.nodes.length > shown;
  const listed = !many ? status.nodes :
    status.nodes.filter(({ node }) => node.includes(sought.node)).sort((a, b) => (a.state === "ready") - (b.state === "ready")).slice(0, shown);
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
      table("nodes", "",
        ["Node", "State", "Release", ...numeric("Shards", "Operations/s", "p99", "CPU use", "Memory", "Free disk", "Grains in memory", "Actions")],
        steady("nodes", listed, ({ node }) => node).map((node) => {
          const activity = doing.get(node.node);
          if (node.state === "unreachable") return [page(activity), state(node), "", count(node.shards)];
          return [
            page(activity), state(node), node.release && name(node.release),
            count(node.shards), count(activity.operations), took(activity.slowest), processors.get(node.node) ?? "–", bytes(node.memoryBytes),
            node.diskFreeBytes === undefined ? "–" : bytes(node.diskFreeBytes), count(activity.grains),
            status.cluster && actions(node),
          ];
        }))),
    moves(status.nodes),
    status.cluster && arrivals(status, show),
    status.cluster && owners(listed.map(({ node }) => doing.get(node))),
  ];
}

const replicas = { votes: "voter", copy: "non-voting replica", behind: "replica is behind", filling: "replica is being filled", failing: "replica cannot commit" };

const tones = { ready: "good", unreachable: "bad" };

const state = (node) => [badge(tones[node.state] ?? "warn", node.state), replicas[node.replica] && h("small", {}, replicas[node.replica])];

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

const stateChanges = {
  draining: ["Drain", "The node hands its shards to the other nodes, and accepts none until it restarts or is uncordoned. Calls are still served."],
  cordoned: ["Cordon", "The node keeps its shards but accepts no new ones, even after a restart."],
  ready: ["Uncordon", "The node accepts its share of the shards again."],
};

function actions({ node, state }) {
  const choices = state === "ready" ? ["draining", "cordoned"] : state === "unreachable" || state === "joining" ? [] : ["ready"];
  return choices.map((choice) => {
    const [title, explanation] = stateChanges[choice];
    return h("button", { type: "button", "aria-label": `${title} ${node}`, onclick: () => act({
      title: `${title} ${node}`,
      confirm: () => ask(`${title} ${node}?`, explanation, title),
      run: () => call("ClusterService/SetNodeState", { node, state: choice }).then(() => `${node} is ${choice}`),
    }) }, title);
  });
}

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

const owners = (activities) => h("section", {}, h("h2", {}, "Shard owners"),
  h("dl", { class: "fields" }, activities.map(({ node, shards }) => [h("dt", {}, name(node)), h("dd", {}, shards.replaceAll(" ", ", ").replaceAll("-", "–") || "none")])));

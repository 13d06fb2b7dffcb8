// Who owns what, and what moves and why?
import { call } from "./api.js";
import { ask, h, steady, table } from "./dom.js";
import { bytes, count, moment, name, plural, took } from "./format.js";

const used = new Map(); // processor seconds of each node at the last look

const shown = 30; // rows of a table

// sought is what somebody has typed: a part of a node's name, and the number of a shard.
const sought = { node: "", shard: "" };

const field = (label, of, show, properties) => h("p", {}, h("label", {}, label, h("input", { name: of, value: sought[of], ...properties, oninput: (event) => {
  sought[of] = event.target.value.trim();
  show();
} })));

export function nodes({ status, nodes: activities, asked }, act, show) {
  const many = status.nodes.length > shown;
  const listed = !many ? status.nodes :
    status.nodes.filter(({ node }) => node.includes(sought.node)).sort((a, b) => (a.state === "ready") - (b.state === "ready")).slice(0, shown);
  const doing = new Map(activities.map((activity) => [activity.node, activity]));
  const processors = processorUse(status.nodes, asked);
  return [
    h("section", {}, h("h1", {}, status.cluster ? ["Nodes of ", name(status.cluster)] : "The node"),
      many && field(`${listed.length} of ${plural(status.nodes.length, "node")}, those that are not ready first. Find one `, "node", show),
      table("nodes", `The store is ${status.store}${status.durable ? "" : ", which forgets all when the last process ends"}.`,
        ["Node", "State", "Shards", "Operations a second", "99 of 100 within", "Processors", "Memory", "Grains in memory", "Orders"],
        steady("nodes", listed, ({ node }) => node).map((node) => {
          const activity = doing.get(node.node);
          return [
            page(activity), state(node),
            count(node.shards), count(activity.operations), took(activity.slowest), processors.get(node.node) ?? "–", bytes(node.memoryBytes), count(activity.grains),
            status.cluster && orders(node, act),
          ];
        }))),
    moves(status.nodes),
    status.cluster && arrivals(status, show),
    owners(listed.map(({ node }) => doing.get(node))),
  ];
}

const replicas = { votes: "its copy votes", copy: "has a copy", behind: "its copy is behind", filling: "its copy is being filled", failing: "its copy takes no commits" };

const state = (node) => h("span", { class: node.state === "ready" ? "good" : node.state === "unreachable" ? "bad" : "warn" },
  node.state, replicas[node.replica] && `, ${replicas[node.replica]}`);

// page links to the node's own console, which answers when this one does not.
const page = ({ node, http }) => (!http || /^(0\.0\.0\.0|\[::\])?:/.test(http) ? name(node) : h("a", { href: `${location.protocol}//${http}/console/` }, name(node)));

function processorUse(nodes, now) {
  const shares = new Map();
  for (const { node, cpuSeconds } of nodes) {
    const last = used.get(node);
    if (last && now - last.now < 1000) { // the same answer once more
      shares.set(node, last.share);
      continue;
    }
    const share = last && cpuSeconds >= last.cpuSeconds ? count((1000 * (cpuSeconds - last.cpuSeconds)) / (now - last.now)) : undefined;
    used.set(node, { cpuSeconds, now, share });
    shares.set(node, share);
  }
  return shares;
}

const told = {
  draining: ["Drain", "It gives its shards to the other nodes, and takes none until it starts anew or is uncordoned. Calls go on."],
  cordoned: ["Cordon", "It keeps its shards and takes no more, also after a restart."],
  ready: ["Uncordon", "It takes its share of the shards again."],
};

function orders({ node, state }, act) {
  const choices = state === "ready" ? ["draining", "cordoned"] : state === "unreachable" || state === "joining" ? [] : ["ready"];
  return choices.map((choice) => {
    const [title, explanation] = told[choice];
    return h("button", { type: "button", "aria-label": `${title} ${node}`, onclick: async () => {
      if (await ask(`${title} ${node}?`, explanation, title)) await act(() => call("ClusterService/SetNodeState", { node, state: choice }), `${node} is ${choice}`);
    } }, title);
  });
}

function moves(nodes) {
  const list = nodes.flatMap(({ node, state, moves }) => moves.map((move) => ({ ...move, from: node, why: state === "draining" ? "drain" : "balance", setback: move.why })));
  const received = nodes.filter((node) => node.movesReceived > 0);
  return h("section", {}, h("h2", {}, "Moves"),
    h("p", {}, list.length ? `${plural(list.length, "shard")} on the way to another node.` : "No shard moves."),
    list.length > 0 && table("moves", "A drain gives away all shards of a node; balance gives each node its share.", ["Shard", "From", "To", "Why", "Setbacks"],
      list.slice(0, shown).map(({ shard, from, to, why, takenBack, setback }) =>
        [String(shard), name(from), to ? name(to) : "nobody can take it", why, takenBack ? `${plural(takenBack, "time")}: ${setback}` : "none"])),
    received.slice(0, shown).map((node) => h("p", {}, name(node.node), ` was handed ${plural(node.movesReceived, "shard")} lately; their calls waited for ${took(node.movePauseMedian)}, at most ${took(node.movePauseLongest)}.`)));
}

const causes = { balance: " had more than its share", drain: " was drained or stopped", lost: " was lost: it crashed, hung or was cut off" };

function arrivals({ nodes, shardsTotal }, show) {
  const one = sought.shard !== "";
  const list = nodes.flatMap(({ node, arrivals }) => arrivals.map((arrival) => ({ ...arrival, to: node })))
    .filter(({ shards }) => !one || shards.includes(Number(sought.shard))).sort((a, b) => b.atMs - a.atMs);
  return h("section", {}, h("h2", {}, "Why shards have moved"),
    field("Shard ", "shard", show, { inputmode: "numeric", placeholder: `0 to ${shardsTotal - 1}`, size: 10 }),
    !list.length ? h("p", {}, "No node that answers has such a shard.") :
    table("arrivals", "The last move of each shard, the latest first.", ["When", "What", "To", "Why"],
      list.slice(0, shown).map(({ atMs, shards, from, to, why }) =>
        [moment(atMs), one ? `shard ${sought.shard}` : plural(shards.length, "shard"), name(to), h("span", {}, causes[why] ? [name(from || "another node"), causes[why]] : "no owner when this node started")])));
}

const owners = (activities) => h("section", {}, h("h2", {}, "Owners of the shards"),
  h("dl", {}, activities.map(({ node, shards }) => [h("dt", {}, name(node)), h("dd", {}, shards.replaceAll(" ", ", ").replaceAll("-", "–") || "none")])));

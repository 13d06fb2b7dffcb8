// The overview: the cluster's health, its problems with their remedies, and its load.
import { h, noCard, steady, table } from "./dom.js";
import { clock, count, keyLink, lasted, name, plural, seconds, took } from "./format.js";

const total = (nodes, field) => nodes.reduce((sum, node) => sum + Number(node[field]), 0);

export function overview({ findings, status, nodes, hot, written, waits, troubles, troubledGrains, points }, show) {
  return [
    h("section", { class: findings.length ? (findings[0].urgent ? "bad" : "warn") : "good" },
      h("div", { role: "status" }, h("h1", {}, headline(findings))),
      h("ul", { class: "findings" }, findings.map(finding)),
      h("p", {}, summary(status, nodes, points)),
      backups(status.nodes)),
    charts(points),
    hotKeys(chosen.writes ? written : hot, [...new Set([...hot, ...written].map(({ kind }) => kind))], nodes, show),
    waitedFor(waits),
    messages(troubles, Number(troubledGrains), nodes),
  ];
}

function headline(findings) {
  if (!findings.length) return "All is well";
  const urgent = findings.filter((finding) => finding.urgent).length;
  return urgent ? plural(urgent, "urgent problem") : `Serving, with ${plural(findings.length, "non-urgent problem")}`;
}

// The view that solves each problem. Other problems concern the nodes.
const messagesView = ["#/messages", "Open the stuck messages"];
const kindsView = ["#/kinds", "Open the kinds"];
const views = { QuernMessagesKept: messagesView, QuernMethodFails: kindsView, QuernHandlerSlow: kindsView, QuernCallsFail: kindsView };

function link({ alert, kind, key }) {
  const [href, text] = key ? [`#/key?${new URLSearchParams({ kind, key })}`, "Open the grain"] : views[alert] ?? ["#/nodes", "Open the nodes"];
  return h("a", { href }, text);
}

function finding({ urgent, nodes, what, remedy, ...subject }) {
  const about = nodes.slice(0, 3).map((node, i) => [i ? ", " : "", name(node)]);
  if (nodes.length > 3) about.push(` and ${nodes.length - 3} more`);
  return h("li", { class: urgent ? "urgent" : "" },
    h("strong", {}, about, nodes.length ? ": " : "", what),
    h("p", {}, remedy, " ", link(subject)));
}

function summary(status, nodes, points) {
  const last = points.at(-1);
  const speed = last?.slowest ? `, p50 ${took(last.median)}, p99 ${took(last.slowest)}` : "";
  const up = status.nodes.filter((node) => node.state !== "unreachable").length;
  return `${plural(up, "node")} ${up === 1 ? "serves" : "serve"} ${status.shardsOwned} of ${plural(status.shardsTotal, "shard")}. ` +
    `${plural(Math.round(total(nodes, "operations")), "operation")} per second${speed}.`;
}

// backups describes the newest backup that any node knows, if a node has a backup target.
function backups(nodes) {
  const targets = nodes.map((node) => node.backups).filter(Boolean);
  if (!targets.length) return false;
  const newest = targets.filter(({ last }) => last).sort((a, b) => a.ageSeconds - b.ageSeconds)[0];
  const every = Math.max(...targets.map(({ everySeconds }) => everySeconds));
  return h("p", { id: "backups" },
    newest ? [`The last backup started ${lasted(newest.ageSeconds)} ago: `, name(newest.last), ". "] : "There is no backup yet. ",
    targets.some(({ running }) => running) ? "A backup is being written." : every ? `Backups run every ${lasted(every)}.` : "No backups are scheduled.");
}

const chart = (own, title) => h("figure", {}, h("figcaption", {}, title), h("div", { "data-own": own }));

function charts(points) {
  if (!points.some(({ operations, failed }) => Number(operations) > 0 || Object.keys(failed).length > 0)) return noCard();
  return h("section", { class: "charts" }, chart("rate", "Operations per second, last hour"), chart("time", "Latency, last hour"));
}

// chosen holds the user's filters for the hot keys.
const chosen = { writes: false, kind: "" };

function hotKeys(listed, kinds, nodes, show) {
  const hot = listed.filter(({ kind, operations }) => operations >= 1 && (!chosen.kind || kind === chosen.kind));
  if (!hot.length && !chosen.writes && !chosen.kind) return noCard(); // a filter stays within reach
  const all = total(nodes, "operations");
  const toggle = (title, field, on, off) => h("button", { type: "button", "aria-pressed": String(chosen[field] === on), onclick: () => {
    chosen[field] = chosen[field] === on ? off : on;
    show();
  } }, title);
  return h("section", {}, h("h2", {}, "Hot keys"),
    h("p", { class: "toggles" }, "Only", toggle("writes", "writes", true, false),
      [...new Set([...kinds, chosen.kind])].filter(Boolean).sort().map((kind) => toggle(name(kind), "kind", kind, ""))),
    !hot.length ? h("p", {}, all ? "No key stands out." : "There are no calls at the moment.") :
    table("hot", `The keys that recently had the most ${chosen.writes ? "writes" : "operations"}. The calls for one key can use only one CPU core.`,
      ["Key", "Kind", `${chosen.writes ? "Writes" : "Operations"} per second`, "Node"],
      steady("hot", hot.slice(0, 10), ({ kind, key }) => `${kind}/${key}`).map(({ kind, key, operations, node }) =>
        [keyLink(kind, key), name(kind), `${count(operations)}, ${Math.min(100, Math.round((100 * operations) / all))} % of the total`, name(node)])));
}

function waitedFor(waits) {
  if (!waits.length) return noCard();
  return h("section", {}, h("h2", {}, "Locks"),
    table("waits", "Locks with waiters, longest wait first.",
      ["Lock", "Held by", "Held for", "Waiting", "Longest wait"],
      steady("waits", waits.slice(0, 10), ({ kind, key }) => `${kind}/${key}`).map(({ kind, key, waiting, longest, average, lock }) => {
        const first = lock?.holders[0];
        const held = seconds(first?.heldFor);
        return [
          keyLink(kind, key),
          first ? [name(first.owner), lock.holds > 1 ? ` and ${lock.holds - 1} more` : ""] : "nobody",
          held === undefined ? "–" : lasted(held),
          waiting ? count(waiting) : `${count(average)} on average`,
          waiting ? lasted(longest) : "–",
        ];
      })));
}

function messages(troubles, troubled, nodes) {
  const listed = troubles.slice(0, 10);
  const sent = total(nodes, "messages");
  if (!sent && !troubles.length) return noCard();
  return h("section", {}, h("h2", {}, "Messages"),
    h("p", { hidden: !sent }, `${plural(sent, "message")} between grains ${sent === 1 ? "is" : "are"} in flight.`),
    troubles.length > 0 && table("troubles", "Grains whose messages failed or were refused.", ["Grain", "Kind", "Status", "Reason", "Last failure"],
      steady("troubles", listed, ({ kind, key }) => `${kind}/${key}`).map(({ kind, key, refused, why, atMs }) =>
        [keyLink(kind, key), name(kind), refused ? "needs attention" : "retrying", name(why), clock(atMs)])),
    troubles.length > 0 && h("p", {}, troubled > listed.length && `Showing the latest ${listed.length} of ${plural(troubled, "grain")}. `,
      h("a", { href: "#/messages" }, "Retry or drop the stuck messages")));
}

// The overview: the cluster's problems with their remedies, its load, and the application's kinds, runs and queues.
import { failuresOf } from "./charts.js";
import { h, noCard, numeric, steady, table } from "./dom.js";
import { count, keyLink, lasted, moment, name, plural, seconds, sentence, took } from "./format.js";
import { kindsCard } from "./kinds.js";
import { causeOf, kindNamed, translated, typeOf } from "./library.js";
import { isDrained } from "./nodes.js";
import { badge, cardTitle, empty, heading, meter } from "./parts.js";
import { queuesCard } from "./queues.js";
import { workflowsCard } from "./workflows.js";

const total = (nodes, field) => nodes.reduce((sum, node) => sum + Number(node[field]), 0);

// overview returns the view. declared is undefined until the node has listed its kinds.
export function overview({ findings, status, nodes, methods = [], hot, written, waits, troubles, troubledGrains, points, isCurrent }, declared, show) {
  const kinds = declared ?? [];
  const hadCalls = total(nodes, "operations") > 0 || points.some((point) => Number(point.operations) + failuresOf(point) > 0);
  return [
    heading("Overview", { status: h("div", { role: "status" }, isCurrent ? health(findings, status) : badge("dim", "Status unknown")), note: [summary(status), " ", backups(status.nodes)] }),
    findings.length === 0 ? noCard() : h("ul", { class: "findings" }, findings.map((one) => finding(one, kinds, Boolean(status.cluster)))),
    hadCalls ? charts(points, nodes) : declared?.length === 0 && findings.length === 0 ? firstSteps() : noCard(),
    h("div", { class: "halves" }, kindsCard(methods, kinds, nodes), h("div", { class: "stack" }, workflowsCard(kinds, show), queuesCard(kinds, show))),
    messages(troubles, Number(troubledGrains)),
    h("div", { class: "halves" },
      hotKeys(chosen.writes ? written : hot, [...new Set([...hot, ...written].map(({ kind }) => kind))], nodes, show),
      waitedFor(waits)),
  ];
}

function health(findings, { nodes }) {
  const inState = (wanted) => nodes.filter(({ state }) => state === wanted).length;
  if (!findings.length && inState("draining")) return badge("warn", `Serving, with ${plural(inState("draining"), "node")} out of service`);
  if (!findings.length && inState("cordoned")) return badge("warn", `Serving, with ${plural(inState("cordoned"), "node")} cordoned`);
  if (!findings.length) return badge("good", "All is well");
  const urgent = findings.filter((finding) => finding.urgent).length;
  return urgent ? badge("bad", plural(urgent, "urgent problem")) : badge("warn", `Serving, with ${plural(findings.length, "warning")}`);
}

const firstSteps = () => h("section", {}, empty("No recent calls",
  "Try ", h("code", {}, "quern counter add hits"), ", or begin an application with ", h("code", {}, "quern new"),
  ". Its kinds, workflows and queues will appear here."));

// The view that solves each problem. Other problems concern the nodes.
const messagesView = ["#/messages", "Open the stuck messages"];
const kindsView = ["#/kinds", "Open the kinds"];
const views = { QuernMessagesKept: messagesView, QuernMethodFails: kindsView, QuernHandlerSlow: kindsView, QuernCallsFail: kindsView };

const subjects = { workflow: "run", queue: "queue", grain: "grain" };

function link({ alert, kind, key }, declared) {
  if (key) return h("a", { href: `#/key?${new URLSearchParams({ kind, key })}` }, `Open the ${subjects[typeOf(kindNamed(declared, kind))]} `, name(key));
  const [href, text] = views[alert] ?? ["#/nodes", "Open the nodes"];
  return h("a", { href }, text);
}

// finding shows a problem. The remedy of a warning is folded away, so that warnings leave room for the application.
function finding({ urgent, nodes, what, remedy, alert, kind, key }, declared, inCluster) {
  const about = nodes.slice(0, 3).map((node, i) => [i ? ", " : "", name(node)]);
  if (nodes.length > 3) about.push(` and ${nodes.length - 3} more`);
  const text = key ? what : translated(what, declared);
  const title = inCluster && nodes.length > 0 ? [name(sentence(text)), " ", h("span", { class: "dim" }, nodes.length > 1 ? "Nodes " : "Node ", about)] : name(sentence(text));
  return h("li", {},
    urgent ? badge("bad", "Urgent") : badge("warn", "Warning"),
    urgent ? h("div", {}, h("strong", {}, title), h("p", {}, remedy)) : h("details", {}, h("summary", {}, title), h("p", {}, remedy)),
    link({ alert, kind, key }, declared));
}

function summary(status) {
  const drained = status.nodes.filter(isDrained).length;
  const up = status.nodes.filter((node) => node.state !== "unreachable").length - drained;
  return `${plural(up, "node")} ${up === 1 ? "serves" : "serve"} ${status.shardsOwned} of ${plural(status.shardsTotal, "shard")}.` +
    (drained ? ` ${plural(drained, "node is", "nodes are")} drained.` : "");
}

// backups describes the newest backup that any node knows, if a node has a backup target.
function backups(nodes) {
  const targets = nodes.map((node) => node.backups).filter(Boolean);
  if (!targets.length) return false;
  const newest = targets.filter(({ last }) => last).sort((a, b) => a.ageSeconds - b.ageSeconds)[0];
  const continuous = targets.some(({ lagSeconds }) => lagSeconds !== undefined);
  const every = Math.max(...targets.map(({ everySeconds }) => everySeconds));
  return h("span", { id: "backups", title: newest?.last },
    newest ? `The last backup started ${lasted(newest.ageSeconds)} ago. ` : "There is no backup yet. ",
    targets.some(({ running }) => running) ? "A backup is being written." : every ? `Backups run every ${lasted(every)}.` :
      continuous ? "Changes are backed up continuously." : "No backups are scheduled.");
}

function charts(points, nodes) {
  const chart = (own, title, value, note) => h("section", {}, h("h2", {}, title),
    h("p", {}, h("span", { class: "value" }, value), " ", h("span", { class: "dim" }, note)),
    points.length > 1 && h("div", { "data-own": own }));
  const last = points.at(-1);
  return h("div", { class: "cards charts" },
    chart("rate", "Operations", count(Math.round(total(nodes, "operations"))), "per second"),
    chart("failures", "Failed calls", count(points.reduce((sum, point) => sum + failuresOf(point), 0)), "from clients, in the last hour"),
    chart("time", "Latency", took(last?.slowest), last?.slowest ? `p99 (median ${took(last.median)})` : "no recent sample"));
}

// chosen holds the user's filters for the hot keys.
const chosen = { writes: false, kind: "" };

const leastShare = 0.01; // of all operations, for a key to count as hot

const share = (part) => [`${Math.round(100 * part)}%`, meter(part)];

function hotKeys(listed, kinds, nodes, show) {
  const all = total(nodes, "operations");
  const hot = listed.filter(({ kind, operations }) => operations >= Math.max(1, leastShare * all) && (!chosen.kind || kind === chosen.kind));
  if (!hot.length && !chosen.writes && !chosen.kind) return noCard(); // a filter stays within reach
  const toggle = (title, field, on, off) => h("button", { type: "button", "aria-pressed": String(chosen[field] === on), onclick: () => {
    chosen[field] = chosen[field] === on ? off : on;
    show();
  } }, title);
  return h("section", {},
    cardTitle("Hot keys", toggle("Only writes", "writes", true, false),
      [...new Set([...kinds, chosen.kind])].filter(Boolean).sort().map((kind) => toggle(name(kind), "kind", kind, ""))),
    !hot.length ? h("p", {}, all ? "No key stands out." : "There are no calls at the moment.") :
    table("hot", "The calls for one key can use only one CPU core.", ["Key", "Kind", "Node", ...numeric(chosen.writes ? "Writes/s" : "Operations/s", "Share")],
      steady("hot", hot.slice(0, 10), ({ kind, key }) => `${kind}/${key}`).map(({ kind, key, operations, node }) =>
        [keyLink(kind, key), name(kind), nodes.length > 1 && name(node), count(operations), share(Math.min(1, operations / all))])));
}

function waitedFor(waits) {
  if (!waits.length) return noCard();
  return h("section", {}, h("h2", {}, "Locks"),
    table("waits", "Locks with waiters, longest wait first.",
      ["Lock", "Held by", ...numeric("Held for", "Waiting", "Longest wait")],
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

function messages(troubles, troubled) {
  const listed = troubles.slice(0, 10);
  if (!troubles.length) return noCard();
  return h("section", {}, h("h2", {}, "Messages"),
    table("troubles", "Grains whose messages failed or were refused.", ["Grain", "Kind", "Status", "Reason", "Last failure"],
      steady("troubles", listed, ({ kind, key }) => `${kind}/${key}`).map(({ kind, key, refused, why, atMs }) =>
        [keyLink(kind, key), name(kind), refused ? badge("bad", "Needs attention") : badge("warn", "Retrying"), name(causeOf(why)), moment(atMs)])),
    h("p", {}, troubled > listed.length && `Showing the latest ${listed.length} of ${plural(troubled, "grain")}. `,
      h("a", { href: "#/messages" }, "Retry or drop the stuck messages")));
}

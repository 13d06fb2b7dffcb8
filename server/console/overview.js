// Is all well, and if not, what is the matter and what to do?
import { h, steady, table } from "./dom.js";
import { clock, count, keyLink, lasted, name, plural, seconds, took } from "./format.js";

const total = (nodes, field) => nodes.reduce((sum, node) => sum + Number(node[field]), 0);

export function overview({ findings, status, nodes, hot, written, waits, troubles, troubledGrains, points }, show) {
  return [
    h("section", { class: findings.length ? (findings[0].urgent ? "bad" : "warn") : "good" },
      h("div", { role: "status" }, h("h1", {}, headline(findings))),
      h("ul", { class: "findings" }, findings.map(finding)),
      h("p", {}, summary(status, nodes, points))),
    h("section", { class: "charts" },
      chart("rate", "Operations a second, last hour"),
      chart("time", "Time to an answer, last hour")),
    hotKeys(chosen.writes ? written : hot, [...new Set([...hot, ...written].map(({ kind }) => kind))], nodes, show),
    waitedFor(waits),
    messages(troubles, Number(troubledGrains), nodes),
  ];
}

function headline(findings) {
  if (!findings.length) return "All is well";
  const urgent = findings.filter((finding) => finding.urgent).length;
  return urgent ? `${plural(urgent, "thing needs", "things need")} you now` : `All works; ${plural(findings.length, "thing")} to look at by day`;
}

function finding({ urgent, nodes, what, remedy }) {
  const about = nodes.slice(0, 3).map((node, i) => [i ? ", " : "", name(node)]);
  if (nodes.length > 3) about.push(` and ${nodes.length - 3} more`);
  return h("li", { class: urgent ? "urgent" : "" },
    h("strong", {}, about, nodes.length ? ": " : "", what),
    h("p", {}, remedy));
}

function summary(status, nodes, points) {
  const last = points.at(-1);
  const speed = last?.slowest ? `, half of them answered within ${took(last.median)}, 99 of 100 within ${took(last.slowest)}` : "";
  const up = status.nodes.filter((node) => node.state !== "unreachable").length;
  return `${plural(up, "node")} ${up === 1 ? "serves" : "serve"} ${status.shardsOwned} of ${plural(status.shardsTotal, "shard")}. ` +
    `${plural(Math.round(total(nodes, "operations")), "operation")} a second${speed}.`;
}

const chart = (own, title) => h("figure", {}, h("figcaption", {}, title), h("div", { "data-own": own }));

// chosen narrows the hot keys.
const chosen = { writes: false, kind: "" };

function hotKeys(listed, kinds, nodes, show) {
  const hot = listed.filter(({ kind, operations }) => operations >= 1 && (!chosen.kind || kind === chosen.kind));
  const all = total(nodes, "operations");
  const toggle = (title, field, on, off) => h("button", { type: "button", "aria-pressed": String(chosen[field] === on), onclick: () => {
    chosen[field] = chosen[field] === on ? off : on;
    show();
  } }, title);
  return h("section", {}, h("h2", {}, "Hot keys"),
    h("p", { class: "toggles" }, "Only", toggle("writes", "writes", true, false),
      [...new Set([...kinds, chosen.kind])].filter(Boolean).sort().map((kind) => toggle(name(kind), "kind", kind, ""))),
    !hot.length ? h("p", {}, all ? "No key stands out." : "Nobody calls at present.") :
    table("hot", `The keys with the most ${chosen.writes ? "writes" : "operations"} lately. All calls of a key run on one processor of its node.`,
      ["Key", "Kind", `${chosen.writes ? "Writes" : "Operations"} a second`, "Node"],
      steady("hot", hot.slice(0, 10), ({ kind, key }) => `${kind}/${key}`).map(({ kind, key, operations, node }) =>
        [keyLink(kind, key), name(kind), `${count(operations)}, ${Math.min(100, Math.round((100 * operations) / all))} % of all`, name(node)])));
}

function waitedFor(waits) {
  if (!waits.length) return h("section", {}, h("h2", {}, "Locks"), h("p", {}, "Nobody waits for a lock."));
  return h("section", {}, h("h2", {}, "Locks"),
    table("waits", "Those that somebody waits for, the longest wait first.",
      ["Lock", "Held by", "For", "Waiting", "Longest wait"],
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
  const way = sent ? `${plural(sent, "message")} between grains ${sent === 1 ? "is" : "are"} on the way.` : "No messages between grains wait to leave.";
  return h("section", {}, h("h2", {}, "Messages"), h("p", {}, way),
    troubles.length > 0 && table("troubles", "Grains whose messages failed or were refused.", ["Grain", "Kind", "What happens", "Why", "Last"],
      steady("troubles", listed, ({ kind, key }) => `${kind}/${key}`).map(({ kind, key, refused, why, atMs }) =>
        [keyLink(kind, key), name(kind), refused ? "waits for you" : "is tried again", name(why), clock(atMs)])),
    troubled > listed.length && h("p", {}, `These are the latest ${listed.length} of ${plural(troubled, "grain")}. "quern top --lines 1000" lists more.`));
}

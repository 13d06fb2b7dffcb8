// The view of a key's past states.
import { call } from "./api.js";
import { h, table } from "./dom.js";
import { changeList, fieldList, parse, source } from "./fields.js";
import { keyLink, moment, name, plural } from "./format.js";
import { heading, unavailable } from "./parts.js";
import { expire, polled } from "./polled.js";

const hour = 3600000; // milliseconds
const periods = [["Last hour", 1], ["Last day", 24], ["Last week", 168], ["Last 30 days", 720]];

// The node reads its backups for this call, which can take minutes.
const timeout = 600000;

export const historyLink = (fields, ...text) => h("a", { href: `#/history?${new URLSearchParams(fields)}` }, text);

function read(of, signal) {
  const sinceMs = Math.max(1, Math.round(Date.now() - (Number(of.get("hours")) || 1) * hour));
  return call("HistoryService/List", { kind: of.get("kind") ?? "", key: of.get("key") ?? "", sinceMs: String(sinceMs), untilMs: of.get("until") ?? "0" }, signal);
}

// putBack renders the exact time of a state, in the form that the command line accepts.
const putBack = (ms) => h("details", {}, h("summary", {}, "Put back"),
  h("small", {}, "Run ", h("code", {}, "quern grain put-back"), " with"), h("code", {}, `--to ${new Date(Number(ms)).toISOString()}`));

export function history(of, show) {
  const { value: page, error } = polled(["history", String(of)], (signal) => read(of, signal), show, { every: Infinity, timeout });
  const [kind, key, hours] = [of.get("kind") ?? "", of.get("key") ?? "", of.get("hours") ?? "1"];
  const toggle = ([title, length]) => h("button", { type: "button", "aria-pressed": String(Number(hours) === length), onclick: () => {
    location.hash = `#/history?${new URLSearchParams({ kind, key, hours: length })}`;
  } }, title);
  return [
    heading("History", {
      trail: [h("a", { href: "#/keys" }, "Keys"), keyLink(kind, key)],
      actions: [periods.map(toggle), h("button", { type: "button", onclick: expire }, "Refresh")],
    }),
    h("section", {}, page ? states({ kind, key, hours }, page) : error ? unavailable(error) : h("p", { role: "status" }, "Reading the backups …")),
  ];
}

// change renders the fields in which a state differs from the previous one, or all fields if there is none.
function change(previous, state) {
  if (!state) return previous ? "Deleted" : "None";
  const fields = previous ? changeList(parse(previous), parse(state)) : fieldList(parse(state));
  return h("div", {}, fields || "No field has changed.", source(state));
}

function states(of, { states, omitted, sinceMs, gap, purgedAtMs }) {
  const sizes = (collections) => collections.map((one) => `${one.name}: ${one.len}`).join(", ");
  const hasVersions = new Set(states.map(({ version }) => version).filter(Boolean)).size > 1;
  const rows = states.map(({ atMs, initial, state, version, collections }, i) => [
    [moment(atMs), initial && h("small", {}, "at the start"), putBack(atMs)],
    change(states[i - 1]?.state, state), (hasVersions && version) || "–", collections.length > 0 && name(sizes(collections)),
  ]).reverse();
  return [
    h("p", { role: "status" }, `${plural(states.length, "state")} on this page.`),
    gap && h("p", { class: "bad" }, "The history begins at ", moment(sinceMs), `, because ${gap}.`),
    Number(purgedAtMs) > 0 && h("p", {}, "The grain was purged at ", moment(purgedAtMs), ", so its earlier states are not shown."),
    rows.length > 0 && table("history", "Stored states, newest first, with the fields that have changed", ["Time", "State", "Version", "Entries"], rows),
    Number(omitted) > 0 && h("p", {}, historyLink({ ...of, until: Number(states[0].atMs) - 1 }, "Earlier states")),
  ];
}

// The timeline of a run: a bar on a time axis for each operation.
import { h, noCard, table } from "./dom.js";
import { isEmpty, whole, wholeCell } from "./fields.js";
import { between, dateText, hashOf, keyLink, moment, name, plural } from "./format.js";
import { causeOf, faultText, unversioned } from "./library.js";
import { cardTitle } from "./parts.js";
import { hasEnded } from "./workflows.js";

const shown = 50; // operations on a page
const mostTicks = 5;

// The units of the axis, with their lengths in milliseconds and the usual distances between ticks.
/** @type {[string, number, number[]][]} */
const units = [
  ["ms", 1, [1, 2, 5, 10, 20, 50, 100, 200]],
  ["s", 1000, [0.5, 1, 2, 5, 10, 15, 30]],
  ["min", 60000, [1, 2, 5, 10, 15, 30]],
  ["h", 3600000, [1, 2, 3, 6, 12]],
  ["d", 86400000, [1, 2, 5, 10, 30, 100, 365, 3650]],
];
const steps = units.flatMap(([unit, ms, sizes]) => sizes.map((size) => ({ unit, size, ms: size * ms })));

const isWait = ({ Type }) => ["sleep", "signal"].includes(Type);

// axisOf returns an axis that covers the operations. If the run has only been sleeping or waiting for most of its time, the
// axis ends earlier, because the other bars would otherwise shrink to nothing. The bars that it cuts remain the longest.
function axisOf(operations, now) {
  const events = operations.flatMap(({ began, ended }) => [began, ended]).filter(Boolean);
  const from = Math.min(now, ...events);
  const active = Math.max(from, ...events) - from;
  const elapsed = operations.some(({ ended }) => !ended) ? Math.max(active, now - from) : active;
  const onlyWaits = operations.every((one) => one.ended || isWait(one));
  const span = Math.max(1, active > 0 && onlyWaits ? Math.min(elapsed, 2.1 * active) : elapsed);
  const step = steps.find(({ ms }) => span <= mostTicks * ms) ?? steps.at(-1);
  const ticks = Math.ceil(span / step.ms);
  return { from, step, ticks, length: ticks * step.ms };
}

const scale = ({ step, ticks }) => h("span", { class: "scale" },
  Array.from({ length: ticks }, (_, i) => h("span", {}, i ? `${i * step.size} ${step.unit}` : "0")));

function bar({ began, ended, Type, Fault }, { from, ticks, length }, now) {
  if (!began) return "";
  const percent = (ms) => Math.min(100, (100 * (ms - from)) / length);
  const until = Math.max(began, ended || now);
  const tone = Fault ? "bad" : !ended ? "busy pending" : ["sleep", "signal", "unread"].includes(Type) ? "dim" : "good";
  const title = ended ? `From ${dateText(began)} to ${dateText(ended)}` : `Since ${dateText(began)}`;
  return h("span", { class: "track", role: "img", title, style: `--ticks: ${ticks}` },
    h("span", { class: until > from + length ? `${tone} cut` : tone, style: `left: ${percent(began)}%; width: ${percent(until) - percent(began)}%` }));
}

// unescaped returns one name of a path as the program wrote it. Bytes that are not valid UTF-8 stay escaped.
const unescaped = (part) => part.replace(/%(25|2F|3A|24)/g, (code) => decodeURIComponent(code));

const scopeText = (part) => (part === "$undo" ? "undo" : /^\d+$/.test(part) ? `#${part}` : unescaped(part));

// pathText returns a whole path as one line.
export const pathText = (path) => path.split(/[/:]/).map(scopeText).join(" › ");

// label shows an operation's own name, and below it the type, the target, and the branches and scopes around it.
function label({ Name, Type, Target = "", began, ended }) {
  const parts = Name.split(/[/:]/);
  if (Type === "unread") return [h("strong", {}, name(parts[1])), h("small", {}, "unread signal")];
  const own = unescaped(parts.pop());
  const scopes = parts.map(scopeText);
  const time = (word, ms) => ms > 0 && h("small", {}, word, moment(ms));
  const [, kind, key] = Target.match(/^([^/]+)\/(.+)$/s) ?? [];
  return [
    h("details", {}, h("summary", {}, name(own)), time("from ", began), time("to ", ended)),
    h("small", {}, Type, key && kind !== "transaction" && [" ", keyLink(kind, key)], scopes.map((scope, i) => [i ? " › " : " · ", name(scope)])),
  ];
}

const awaited = { step: "Running", call: "Calling", sleep: "Sleeping", signal: "Waiting", job: "Waiting for the job", child: "Waiting for the child" };

// isLost reports whether a pending operation lacks its task or its timer. messages is undefined if they cannot be read.
export function isLost({ Name, Type, Ended, Due }, messages) {
  const needsMessage = !Ended && (["step", "call", "sleep"].includes(Type) || (Type === "signal" && Boolean(Due)));
  return needsMessage && messages?.every(({ request, omitted }) => !omitted && (request?.Path ?? request?.Tag) !== Name);
}

// outcome says how an operation has ended, or what it waits for. messages has the tasks of steps and calls.
function outcome(operation, run, messages) {
  const { Name, Type, Ended, Due, Result, Fault } = operation;
  if (Fault?.Refusal === "TIMED_OUT" && Type === "signal") return h("span", { class: "bad" }, "Timed out");
  if (Fault) return h("span", { class: "bad" }, whole(faultText({ ...Fault, Message: Fault.Message?.replace(Name, () => pathText(Name)) })));
  if (Ended) return isEmpty(unversioned(Result) ?? null) ? h("span", { class: "dim" }, "Done") : wholeCell(unversioned(Result));
  if (hasEnded(run)) return isWait(operation) ? "Aborted" : "Unknown, because the run was aborted";
  if (isLost(operation, messages)) return [h("span", { class: "warn" }, "Pending, without a task or a timer"), h("small", {}, "If that lasts, retry the run.")];
  const { task, why } = messages?.find(({ request }) => request?.Path === Name) ?? {};
  return [
    why ? h("span", { class: "warn" }, `Retrying, ${plural(task?.attempt ?? 1, "attempt")} so far`) : h("span", { class: "busy" }, awaited[Type]),
    why && h("small", {}, whole(causeOf(why))),
    Due && h("small", {}, "until ", moment(Date.parse(Due))),
  ];
}

// timeline shows the latest operations whose Seq is below before, and earlier ones that are pending.
export function timeline(run, messages, before) {
  const { kind, key, records } = run;
  if (records.length === 0) return noCard();
  const earlier = records.filter(({ Seq }) => !before || Seq < before);
  const page = earlier.slice(-shown);
  const pending = earlier.slice(0, -shown).filter(({ Ended }) => !Ended).slice(0, shown);
  const operations = [...pending, ...page].map((one) => ({ ...one, began: Date.parse(one.Began), ended: Date.parse(one.Ended) }));
  const now = hasEnded(run) ? run.since : Date.now();
  const axis = axisOf(operations, now);
  const caption = operations.length < records.length && [`${operations.length} of ${plural(records.length, "operation")}, from `, moment(axis.from)];
  return h("section", {},
    cardTitle("Timeline",
      earlier.length > shown && h("a", { href: hashOf("/key", { kind, key, before: page[0].Seq }) }, "Earlier operations"),
      before > 0 && h("a", { href: hashOf("/key", { kind, key }) }, "Latest operations")),
    table("timeline", caption, ["Operation", { title: "Time", content: scale(axis) }, { title: "Duration", number: true }, "Outcome"],
      operations.map((one) => [label(one), bar(one, axis, now), one.began > 0 && between(one.began, one.ended || now), outcome(one, run, messages)])));
}

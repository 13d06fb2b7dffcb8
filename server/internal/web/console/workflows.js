// The views of all workflows, and of the runs of one. The address has kind, phase or prefix, and after.
import { call, exact, failed, grain, isDenied } from "./api.js";
import { h, noCard, table } from "./dom.js";
import { cell, masked, parse, shorten } from "./fields.js";
import { between, count, hashOf, keyLink, moment, name, plural } from "./format.js";
import { causeOf, faultText, namesOfType, unversioned } from "./library.js";
import { badge, cardTitle, empty, heading, noKinds, pager, prefixForm, unavailable } from "./parts.js";
import { polled } from "./polled.js";
import { statesByKey } from "./search.js";

const shown = 25; // runs on a page
const shownInOverview = 4; // workflows
const mostStarts = 1000;
const index = "workflow_phase";

const tones = { queued: "dim", running: "busy", blocked: "warn", succeeded: "good", failed: "bad", stopped: "dim" };
const phases = Object.keys(tones);

const titleOf = (phase) => phase[0].toUpperCase() + phase.slice(1);

export const phaseOf = (run) => run.phase || (run.queued ? "queued" : "");

export function phaseBadge(run) {
  const phase = phaseOf(run);
  if (phase === "running" && run.cancel) return badge("warn", "Canceling");
  return phase && badge(tones[phase], titleOf(phase));
}

export const hasEnded = ({ phase }) => ["succeeded", "failed", "stopped"].includes(phase);

// duration returns how long the latest round of a run has taken so far.
export const duration = (run) => run.began && between(run.began, hasEnded(run) ? run.since : Date.now());

const runsHash = (fields) => hashOf("/workflows", fields);

// A count reads an entry for each run, so only one is in flight.
let counting = Promise.resolve();

// countsOf polls the number of runs in each phase.
const countsOf = (kind, show) => polled(["phases", kind], async (signal) => {
  const response = counting.then(() => call("KeyService/Total", { kind, index, by: ["Phase"] }, signal));
  counting = response.catch(() => {});
  return Object.fromEntries((await response).totals.map((total) => [JSON.parse(total.value)[0], Number(total.count)]));
}, show);

const sumOf = (counts) => phases.reduce((sum, phase) => sum + (counts[phase] ?? 0), 0);

// starts caches when each round began, which the state of a run does not say.
const starts = new Map();

// withDetails adds when the round began, and the task of a step that keeps failing.
async function withDetails(run) {
  if (!run.phase) return run;
  const id = JSON.stringify([run.kind, run.key, run.id, run.round]);
  if (!starts.has(id)) {
    const request = await grain(run.kind, "workflow_request", run.key, run.id).catch(failed); // the run may have expired
    if (starts.size >= mostStarts) starts.clear();
    if (!request.error) starts.set(id, request.began);
  }
  const messages = run.phase === "running" && (await grain(run.kind, "$messages", run.key).catch(failed));
  return { ...run, began: starts.get(id), failing: messages?.find?.(({ task, why }) => task && why) };
}

// newestIn returns the runs that have entered a phase last.
async function newestIn({ kind, phase, after }, most, signal) {
  const request = { kind, index, where: [{ field: "Phase", value: phase }], backward: true };
  const runs = [];
  do {
    const { grains, next } = await call("KeyService/FindWhere", { ...request, after, limit: most - runs.length }, signal);
    runs.push(...grains.map(({ key, state, cursor }) => ({ ...exact(state), kind, key, cursor, listedAs: phase })));
    after = next;
  } while (after && runs.length < most);
  return runs;
}

// newest merges the results of newestIn. cursors has the new position in each phase, if there are more runs.
async function newest(sources, most, signal) {
  const all = (await Promise.all(sources.map((source) => newestIn(source, most + 1, signal)))).flat();
  const page = all.sort((a, b) => b.since - a.since).slice(0, most);
  const isFirst = (run) => run === page.find(({ kind, key }) => kind === run.kind && key === run.key); // its phase may have just changed
  return {
    runs: await Promise.all(page.filter(isFirst).map(withDetails)),
    cursors: all.length > most && Object.fromEntries(page.map(({ listedAs, cursor }) => [listedAs, cursor])),
  };
}

// readPage returns a page of runs, and the value of after for the next page. A search by prefix needs no index.
async function readPage({ kind, phase, prefix, after }, signal) {
  if (prefix) {
    const { rows, next } = await statesByKey({ kind, prefix, after }, shown, signal);
    return { runs: await Promise.all(rows.map(({ key, state }) => withDetails({ ...state, kind, key }))), next };
  }
  const from = { ...parse(after || "{}") };
  const { runs, cursors } = await newest((phase ? [phase] : phases).map((one) => ({ kind, phase: one, after: from[one] })), shown, signal);
  return { runs, next: cursors && JSON.stringify({ ...from, ...cursors }) };
}

function result(run) {
  if (run.problem) return h("span", { class: "short warn" }, shorten(run.problem.split("\n")[0]));
  if (run.fault) return h("span", { class: `short ${tones[run.phase]}` }, shorten(faultText(run.fault)));
  if (run.failing) {
    const { task, why } = run.failing;
    return h("span", { class: "short warn" }, `Retrying, ${plural(task.attempt ?? 1, "attempt")} so far: `, shorten(causeOf(why)));
  }
  const value = unversioned(hasEnded(run) ? run.result : run.progress);
  return value !== undefined && h("span", { class: hasEnded(run) ? "short" : "short dim" }, cell(masked(value)));
}

const idOf = ({ kind, key }) => JSON.stringify([kind, key]);

// places holds the kinds and keys of the rows.
let places = {};

// runTable keeps each run in its row while the user points at a link, so that no other run takes its place.
function runTable(runs, withKinds) {
  const isHeld = places.hash === location.hash && document.querySelector("#runs a:is(:hover, :focus)");
  if (!isHeld) places = { hash: location.hash, runs: runs.map(({ kind, key }) => ({ kind, key })) };
  const row = (place) => {
    const run = runs.find((one) => idOf(one) === idOf(place));
    const first = [[keyLink(place.kind, place.key), run?.round > 0 && h("small", {}, `round ${run.round + 1}`)], withKinds && name(place.kind)];
    return [...first, ...(run ? [phaseBadge(run), run.began && moment(run.began), duration(run), result(run)] : [badge("dim", "Has left this list")])];
  };
  return table("runs", "", ["Run", "Workflow", "Phase", "Started", { title: "Duration", number: true }, "Result or progress"], places.runs.map(row));
}

// distribution shows how many runs of a workflow are in each phase.
function distribution(kind, show) {
  const { value: counts, error } = countsOf(kind, show);
  const present = phases.filter((phase) => counts?.[phase]);
  return h("div", { class: "distribution" },
    h("div", { class: "card-title" },
      h("a", { href: runsHash({ kind }) }, name(kind)),
      counts && h("span", { class: "dim" }, present.length ? plural(sumOf(counts), "run") : "No runs")),
    !counts && unavailable(error),
    h("div", { class: "shares" }, present.map((phase) => h("span", { class: tones[phase], style: `flex-grow: ${counts[phase]}` }))),
    h("div", { class: "legend" }, present.map((phase) =>
      h("a", { class: tones[phase], href: runsHash({ kind, phase }) }, `${count(counts[phase])} ${phase}`))));
}

// workflowsCard returns the overview's card, with the first workflows that the user may read.
export function workflowsCard(declared, show) {
  const all = namesOfType(declared, "workflow");
  const kinds = all.slice(0, shownInOverview).filter((kind) => !isDenied(countsOf(kind, show).error));
  if (kinds.length === 0) return noCard();
  return h("section", { id: "workflows" },
    cardTitle("Workflows", h("a", { href: "#/workflows" }, all.length > kinds.length ? `All ${all.length} workflows` : "Latest runs")),
    kinds.map((kind) => distribution(kind, show)));
}

// latestRuns returns a card with the runs of all workflows. It reads only the phases in which runs were counted.
function latestRuns(kinds, show) {
  const counted = kinds.map((kind) => ({ kind, ...countsOf(kind, show) }));
  if (counted.some(({ value, error }) => !value && !error)) return noCard();
  const sources = counted.flatMap(({ kind, value }) => phases.filter((phase) => value?.[phase]).map((phase) => ({ kind, phase })));
  if (sources.length === 0) return noCard();
  const { value, error } = polled(["latest runs"], (signal) => newest(sources, shown, signal), show);
  return h("section", {}, cardTitle("Latest runs"), value ? runTable(value.runs, true) : unavailable(error));
}

function runsOf(filter, show) {
  const { kind, phase, prefix, after } = filter;
  const counts = countsOf(kind, show).value;
  const { value, error } = polled(["runs", filter], (signal) => readPage(filter, signal), show);
  const tab = (one) => {
    const n = counts && (one ? counts[one] ?? 0 : sumOf(counts));
    const current = !prefix && one === phase;
    return h("a", { href: runsHash({ kind, phase: one }), "aria-current": current && "true", hidden: n === 0 && one !== "" && !current },
      titleOf(one || "all"), counts && [" ", h("span", { class: "dim" }, count(n))]);
  };
  const none = phase || prefix || after ? empty("No runs match", "Choose another phase, or search for another key.") :
    empty("No runs", "A run appears here when your program starts it, and stays for a while after its end.");
  return [
    heading(name(kind), {
      trail: [h("a", { href: "#/workflows" }, "Workflows")],
      note: prefix ? "Runs in the order of their keys." : "Runs, most recent change of phase first.",
      actions: prefixForm(prefix, (text) => runsHash({ kind, prefix: text })),
    }),
    h("section", {},
      h("div", { class: "tabs" }, ["", ...phases].map(tab)),
      !value ? unavailable(error) : value.runs.length > 0 ? runTable(value.runs, false) : none,
      isDenied(error) && h("p", {}, "If you may read only some keys, search for their beginning."),
      pager(value?.next && runsHash({ ...filter, after: value.next }), after && runsHash({ kind, phase, prefix }))),
  ];
}

export function workflows(of, declared, show) {
  const filter = Object.fromEntries(["kind", "phase", "prefix", "after"].map((field) => [field, of.get(field) ?? ""]));
  if (filter.kind) return runsOf(filter, show);
  const kinds = namesOfType(declared, "workflow");
  if (kinds.length === 0) return [heading("Workflows"), h("section", {}, noKinds("workflow"))];
  return [
    heading("Workflows", { note: "The runs that are in progress, and the ended runs that are still kept." }),
    h("div", { id: "workflows", class: "cards" }, kinds.map((kind) => h("section", {}, distribution(kind, show)))),
    latestRuns(kinds, show),
  ];
}

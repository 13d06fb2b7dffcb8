// The view of one run of a workflow.
import { act } from "./actions.js";
import { exact, grain, grainWrite } from "./api.js";
import { ask, h, noCard } from "./dom.js";
import { fieldList, isScalar, source, wholeCell } from "./fields.js";
import { count, keyLink, moment, name } from "./format.js";
import { faultText, unversioned } from "./library.js";
import { empty, facts } from "./parts.js";
import { isLost, pathText, timeline } from "./timeline.js";
import { duration, hasEnded, phaseOf } from "./workflows.js";

export { phaseBadge as status } from "./workflows.js";

let last;

// read returns the run that has the given state, with its request and its operations in the order in which they began.
export async function read({ kind, key }, state) {
  const version = JSON.stringify([kind, key, state]);
  if (last?.version === version) return last;
  const run = exact(state || "{}");
  const first = run.phase ? await grain(kind, "workflow_request", key, run.id) : {};
  const records = [];
  for (let page; (page = await grain(kind, "History", key, records.at(-1)?.Name ?? ""))?.length; ) records.push(...page);
  last = { version, ...run, kind, key, began: first.began, request: first.result, records: records.sort((a, b) => a.Seq - b.Seq) };
  return last;
}

// failedLast reports whether an operation that can be repeated has failed, and the run has begun nothing since.
function failedLast(records) {
  const isRepeatable = ({ Name, Type, Fault }) => Fault && !Name.startsWith("$undo/") && ["step", "call", "job", "child"].includes(Type);
  const isFollowed = (one) => records.some(({ Type, Seq, Began }) => Type !== "unread" && Seq > one.Seq && Date.parse(Began) >= Date.parse(one.Ended));
  return records.filter(isRepeatable).some((one) => !isFollowed(one));
}

// whyNoRetry returns why a failed run cannot be retried, or false if it can.
function whyNoRetry({ cancel, parent, records }) {
  if (cancel) return "It was canceled.";
  if (parent) return "The run or the queue that started it has its result. Retry that run, or its dead job.";
  return !failedLast(records) && "A retry repeats the operations that failed last. This run has none, or has done more since.";
}

// resultOf describes the phase that a method has left a run in. The run may have ended since the page was drawn.
function resultOf(method, phase) {
  if (method === "Retry") return phase === "running" ? "The run was retried." : `The run was retried. Its phase is now “${phase}”.`;
  if (phase === "stopped") return "The run has stopped.";
  if (hasEnded({ phase })) throw new Error(`The run was not ${method === "Cancel" ? "canceled" : "aborted"}, because it has already ${phase}.`);
  return "The run was told to stop. It first waits for the operations that have begun, and runs its undo functions.";
}

// actions returns the buttons that apply to the run's phase.
export function actions(run, messages) {
  const button = (method, applies, explanation) => h("button", { type: "button", hidden: !applies, onclick: () => act({
    title: method, of: [run.kind, run.key], starts: method !== "Abort",
    confirm: () => ask([`${method} the run `, name(run.key), "?"], explanation, `${method} the run`, method === "Retry" ? [] : [{ label: "Reason ", maxlength: 200 }], "Back"),
    run: async (send, [reason]) => resultOf(method, await send(grainWrite(run.kind, method, run.key, reason))),
  }) }, method);
  const unfinished = phaseOf(run) && !hasEnded(run);
  const isFailing = unfinished && (messages?.some(({ task, why }) => task && why) || run.records.some((record) => isLost(record, messages)));
  const mayRetry = isFailing || run.phase === "blocked" || (run.phase === "failed" && !whyNoRetry(run));
  return [
    button("Retry", mayRetry, "The run repeats the operations that failed last, and continues from there."),
    button("Cancel", unfinished && !run.cancel, "The run stops waiting, and runs its undo functions. A step or a job that has begun may have to finish first, even if it keeps failing."),
    button("Abort", unfinished, "The run ends at once, and none of its undo functions runs. This cannot be undone."),
  ];
}

const notice = (tone, title, content) => h("div", { class: `notice ${tone}` }, h("strong", {}, title), h("div", {}, content));

function problem(text) {
  const [first, ...rest] = text.trimEnd().split("\n");
  return [name(first), rest.length > 0 && source(rest.join("\n"), "Details")];
}

function valueCard(title, stored) {
  const value = unversioned(stored);
  if (value === undefined) return noCard();
  return h("section", {}, h("h2", {}, title), isScalar(value) ? wholeCell(value) : [fieldList(value), source(JSON.stringify(value, null, 2))]);
}

const grainLink = ({ Kind, Key }) => [name(Kind), " ", keyLink(Kind, Key)];

export function cards(run, { of, messages }) {
  if (!phaseOf(run)) return h("section", {}, empty("This key has no run", "The run has not started, or it has ended and is no longer kept."));
  const ended = hasEnded(run);
  return [
    h("section", { id: "run" },
      facts(
        ["Round", run.round && count(run.round + 1)],
        [run.round ? "Round started" : "Started", run.began && moment(run.began)],
        [ended ? "Ended" : run.phase ? "Blocked since" : "Queued since", run.phase !== "running" && run.since && moment(run.since)],
        ["Duration", duration(run)],
        ["Deadline", !ended && run.deadline && moment(run.deadline)],
        ["Must end first", run.lingering && name(pathText(run.lingering))],
        ["User", run.requester?.User && name(run.requester.User)],
        ["Started by", run.parent && grainLink(run.parent)],
        ["Queue", run.queued && grainLink(run.queued)]),
      run.problem && notice("warn", "Why it is blocked", problem(run.problem)),
      run.fault && notice(run.phase === "stopped" ? "dim" : "bad", "Why it has ended", name(faultText(run.fault))),
      run.phase === "failed" && whyNoRetry(run) && notice("dim", "Why it cannot be retried", whyNoRetry(run)),
      run.cancel && run.cancel.Message !== run.fault?.Message && notice("dim", "Why it was canceled", name(faultText(run.cancel)))),
    timeline(run, messages, Number(of.get("before"))),
    h("div", { id: "values", class: "cards" }, valueCard("Request", run.request),
      run.phase === "succeeded" ? valueCard("Result", run.result) : valueCard(ended ? "Last progress" : "Progress", run.progress)),
  ];
}

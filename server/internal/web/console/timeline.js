// The timeline of a workflow's run.
import { exact, grain } from "./api.js";
import { h, noCard, table } from "./dom.js";
import { keyLink, moment, name, plural, took } from "./format.js";

const shown = 50; // operations on a page
const longest = 300; // characters of a value

export const isWorkflow = (declared, kind) => declared.some((one) => one.name === kind && one.methods.some((method) => method.name === "workflow_records"));

let last;

// read returns the run that has the given state, with its request and its operations in the order in which they began.
export async function read(kind, key, state) {
  const version = JSON.stringify([kind, key, state]);
  if (last?.version === version) return last;
  const run = exact(state || "{}");
  const first = run.phase && (await grain(kind, "workflow_request", key, run.id));
  const records = [];
  for (let page; (page = await grain(kind, "History", key, records.at(-1)?.Name ?? ""))?.length; ) records.push(...page);
  last = { version, ...run, first, records: records.sort((a, b) => a.Seq - b.Seq) };
  return last;
}

const shorten = (text) => name(text.length > longest ? `${text.slice(0, longest)}…` : text);
const value = (json) => shorten(JSON.stringify(json));
const fault = ({ Refusal, Reason, Message }) => shorten([Refusal ?? Reason, Message].filter(Boolean).join(": "));

const awaited = { step: "Running", call: "Calling", sleep: "Sleeping", signal: "Waiting for the signal", job: "Waiting for the job", child: "Waiting for the child" };

// outcome says how an operation has ended, or what it waits for. messages has the tasks of steps and calls.
function outcome({ Name, Type, Ended, Due, Result, Fault }, phase, messages) {
  if (Fault) return h("span", { class: "bad" }, fault(Fault));
  if (Ended) return Result === undefined || JSON.stringify(Result) === "{}" ? "Done" : value(Result);
  if (!["running", "blocked"].includes(phase)) return "Unknown, because the run was aborted";
  const { task, why } = messages.find(({ request }) => request?.Path === Name) ?? {};
  return h("strong", { class: "warn" }, awaited[Type], Due && ` until ${moment(Date.parse(Due))}`, why && [`; attempts: ${task?.attempt}, last error: `, shorten(why)]);
}

function operation({ Name, Type, Target = "" }) {
  const [, kind, key] = Target.match(/^([^/]+)\/(.+)$/s) ?? [];
  const target = key && kind !== "transaction" && [" ", keyLink(kind, key)];
  return h("span", {}, name(Name.replace(/^\$undo\//, "undo of ")), " ", h("span", { class: "dim" }, `(${Type}`, target, ")"));
}

const styles = { blocked: "bad", failed: "bad", stopped: "warn", succeeded: "good" };

// timeline shows the latest operations whose Seq is below before, and all pending ones.
export function timeline(of, run, messages, before) {
  if (run.error || !run.phase) return h("section", {}, h("h2", {}, "Run"), h("p", { class: run.error && "bad" }, name(run.error ?? (run.queued ? `The run waits in the queue ${run.queued.Kind}/${run.queued.Key}.` : "This key has no run."))));
  const { phase, since, first, requester, parent, round, records } = run;
  const earlier = records.filter(({ Seq }) => !before || Seq < before);
  const page = earlier.slice(-shown);
  const pending = earlier.slice(0, -shown).filter(({ Ended }) => !Ended).slice(0, shown);
  const fact = (title, content) => content && [h("dt", {}, title), h("dd", {}, content)];
  return [
    h("section", { id: "run", class: styles[phase] },
      h("h2", {}, `Run: ${phase} since ${moment(since)}`),
      h("dl", {},
        fact("Why it is blocked", run.problem && name(run.problem)),
        fact("Fault", run.fault && fault(run.fault)),
        fact("Canceled", run.cancel && fault(run.cancel)),
        fact("Must end first", run.lingering && name(run.lingering)),
        fact("Result", run.result !== undefined && value(run.result)),
        fact("Progress", run.progress !== undefined && value(run.progress)),
        fact(round ? `Began again, after ${plural(round, "round")} without records` : "Started", first && [
          moment(first.began), requester?.User && [" for ", name(requester.User)], parent && [` by ${parent.Kind} `, keyLink(parent.Kind, parent.Key)], " with ", value(first.result),
        ]))),
    records.length === 0 ? noCard() : h("section", {}, h("h2", {}, "Timeline"),
      earlier.length > shown && h("p", {}, h("a", { href: `#/key?${new URLSearchParams({ ...of, before: page[0].Seq })}` }, "Earlier operations")),
      table("timeline", `${pending.length + page.length} of ${plural(records.length, "operation")}, in the order in which they began`, ["Began", "Operation", "Took", "Outcome"],
        [...pending, ...page].map((one) =>
          [moment(Date.parse(one.Began)), operation(one), took(one.Ended && (Date.parse(one.Ended) - Date.parse(one.Began)) / 1000), outcome(one, phase, messages ?? [])]))),
  ];
}

// Workflows and queues are ordinary kinds to the node. This module recognizes them, and translates their internal names.
import { h } from "./dom.js";
import { isRecord } from "./fields.js";
import { hashOf, name } from "./format.js";

// typeOf returns "workflow", "queue" or "grain" for a declared kind. It tests methods that every reader may see.
export function typeOf(kind) {
  const method = (wanted) => kind?.methods.find((one) => one.name === wanted);
  if (method("workflow_records")) return "workflow";
  return method("Describe")?.replyType === "workflow.QueueInfo" ? "queue" : "grain";
}

export const kindNamed = (declared, wanted) => declared.find((kind) => kind.name === wanted);

// namesOfType returns the names of the declared kinds of a type.
export const namesOfType = (declared, type) => declared.filter((kind) => typeOf(kind) === type).map((kind) => kind.name);

// kindLink leads to the runs, the queues or the grains of a kind. A kind that this node does not declare has only keys.
export function kindLink(declared, kind) {
  const own = kindNamed(declared, kind);
  return h("a", { href: hashOf(own ? `/${typeOf(own)}s` : "/keys", { kind }) }, name(kind));
}

const internalMethods = new Map(Object.entries({
  workflow_abandon: "Abandon a job",
  workflow_begin: "Begin a job or a child",
  workflow_call: "Call a grain",
  workflow_confirm: "Confirm a call",
  workflow_done: "Receive a result",
  workflow_inquire: "Check a job or a child",
  workflow_lingers: "Check a canceled step",
  workflow_pending: "Check an operation",
  workflow_records: "Read the operations",
  workflow_request: "Read the request",
  workflow_stopped: "Check an attempt",
  workflow_survey: "Check the pending operations",
  workflow_tick: "Run the timers",
  workflow_wake: "Wake the run",
  workflow_withdraw: "Cancel a job or a child",
}));

export const isInternal = (method) => internalMethods.has(method);

// methodTitle returns the name under which a method or a task is shown. The optional argument type is a result of typeOf.
export const methodTitle = (method, type) => (type === "queue" && method === "Work" ? "Perform a job" : internalMethods.get(method) ?? method);

// translated replaces the internal names in the description of a problem.
export function translated(text, declared) {
  return text
    .replace(/\bworkflow_\w+/g, (method) => methodTitle(method))
    .replace(/runs of (\S+)\/Work \(task\)/, (all, kind) => (typeOf(kindNamed(declared, kind)) === "queue" ? `attempts at the jobs of ${kind}` : all))
    .replace(/(\S+)\/Work\b/, (_, kind) => `${kind}/${methodTitle("Work", typeOf(kindNamed(declared, kind)))}`);
}

// unversioned returns a stored request or result without the version of its type, or undefined for an empty struct.
export function unversioned(stored) {
  const value = Array.isArray(stored) && stored[0] === "$version" ? stored[2] : stored;
  return value === null || (isRecord(value) && Object.keys(value).length === 0) ? undefined : value;
}

// causeOf returns the error of a message or a task, without the prefixes that name its handler and the advice for programmers.
export const causeOf = (error) => error.replace(/^(quern: )?(HANDLER_FAILED: [^\s/]+\/\S+: )?(quern: )?/, "").replace(/ \(not a refusal: [^()]*\)$/, "");

// faultText describes the error of a run, an operation or a job.
export const faultText = ({ Refusal, Reason, Message }) =>
  [Refusal ?? (Reason !== "HANDLER_FAILED" && Reason), Message && causeOf(Message)].filter(Boolean).join(": ") || "Failed";

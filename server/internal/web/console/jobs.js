// The view of one queue and its jobs. In the address, dead and pending are the IDs after which the two lists begin.
import { act, newKey } from "./actions.js";
import { call, exact, failed, grain, grainWrite, post } from "./api.js";
import { ask, h, noCard, numeric, table } from "./dom.js";
import { foldedCell, oneLine, parse, whole } from "./fields.js";
import { count, hashOf, moment, name, plural, took } from "./format.js";
import { faultText, unversioned } from "./library.js";
import { amount, badge, cardTitle, empty, facts, pager } from "./parts.js";
import { longestWait } from "./queues.js";

export { status } from "./queues.js";

const shown = 25; // jobs on a page

// read returns the queue that has the given state, with its limits and a page of each list of jobs.
export async function read({ kind, key }, state, of) {
  const queue = { Waiting: 0, Running: 0, Dead: 0, ...exact(state || "{}") };
  const [info, dead, pending] = await Promise.all([
    grain(kind, "Describe", key),
    queue.Dead > 0 ? deadJobs(kind, key, of.get("dead") ?? "", shown) : [],
    queue.Waiting + queue.Running > 0 ? pendingJobs(kind, key, of.get("pending") ?? "") : [],
  ]);
  return { ...queue, kind, key, info, dead, pending };
}

// pendingJobs returns the jobs that wait or run, with the requests of those that fit on a page. The method Pending has no
// requests, so they come from the queue's table, in which dead jobs can lie between these.
async function pendingJobs(kind, key, after) {
  const jobs = (await grain(kind, "Pending", key, after)).filter(({ ID }) => ID !== after);
  const bodies = new Map();
  for (const [i, job] of [...jobs.slice(0, shown).entries()].reverse()) {
    if (!bodies.has(job.ID)) {
      const upToJob = { collection: "bodies", after: JSON.stringify(`${job.ID}\0`), backward: true, limit: i + 1 };
      const page = await call("KeyService/Get", { kind, keys: [key], entries: upToJob }).catch(failed);
      if (page.error) break;
      for (const entry of page.entries.entries) bodies.set(parse(entry.key), parse(entry.value));
    }
    job.Request = bodies.get(job.ID)?.Request;
  }
  return jobs;
}

// deadJobs returns more than the given number of jobs, if there are that many. Large requests make the node's pages short.
async function deadJobs(kind, key, after, least) {
  const jobs = [];
  while (jobs.length <= least) {
    const page = await grain(kind, "Dead", key, jobs.at(-1)?.ID ?? after);
    if (page.length === 0) break;
    jobs.push(...page);
  }
  return jobs;
}

export function actions({ kind, key, Paused }) {
  const [title, explanation, done] = Paused ?
    ["Resume", "The waiting jobs start again, within the limits of the queue.", "The queue was resumed."] :
    ["Pause", "Running attempts continue, and jobs can still be added, but no attempt starts.", "The queue was paused."];
  return h("button", { type: "button", onclick: () => act({
    title, of: [kind, key],
    confirm: () => ask([`${title} the queue `, name(key), "?"], explanation, title),
    run: (send) => send(grainWrite(kind, "Pause", key, !Paused)).then(() => done),
  }) }, title);
}

// offers reports whether a method applies to the queue.
export const offers = ({ info }, method) => info.Performer === "workers" || !["Take", "Extend", "Finish"].includes(method);

const limitText = ({ Running = 0, Starts = 0, Per = 0 } = {}) =>
  [Running && `${count(Running)} at a time`, Starts && `${count(Starts)} per ${took(Per / 1e9)}`].filter(Boolean).join(", ");

const performers = { function: "A function", workflow: "A workflow", workers: "External workers" };

function settings({ Performer, Limits, Overrides = [] }) {
  return h("section", { id: "settings" }, h("h2", {}, "Settings"),
    facts(
      ["Performed by", performers[Performer]],
      ["Limit", limitText(Limits.Total)],
      ["Limit of each group", limitText(Limits.Group)],
      ["Order", Limits.Ordered && "Strict within a group"],
      ["Attempts", Performer !== "workflow" && (Limits.Retries.Attempts ? `At most ${count(Limits.Retries.Attempts)}` : "Unlimited")]),
    Overrides.length > 0 && table("overrides", "", ["Limit overridden for", "New limit"],
      Overrides.map(({ Group, Limit }) => [Group === null ? "The whole queue" : ["Group ", name(Group)], limitText(Limit) || "None"])));
}

const repairs = {
  Retry: ["The job returns to the queue, and gets all its attempts again.", "The job was retried."],
  Drop: ["The job is deleted, and gets no further attempt. This cannot be undone.", "The job was dropped."],
  Interrupt: ["The running attempt counts as failed. The job is tried again if it has attempts left.", "The attempt was interrupted."],
};

// repairAll retries or drops the jobs that are dead when the user is asked. Another attempt uses the same idempotency keys.
function repairAll({ kind, key }, method) {
  const address = location.hash;
  const confirm = async () => {
    const jobs = await deadJobs(kind, key, "", Infinity).catch((error) => ({ error }));
    if (location.hash !== address) return false;
    if ("error" in jobs || jobs.length === 0) return jobs; // run reports that
    const fields = method === "Drop" ? [{ label: `Type ${jobs.length} to confirm `, pattern: String(jobs.length), inputmode: "numeric", autocomplete: "off" }] : [];
    return (await ask(`${method} ${plural(jobs.length, "dead job")}?`, repairs[method][0].replace("The job", "Each job"), method, fields)) && jobs;
  };
  const run = async (_, jobs) => {
    if (jobs.error) throw new Error(jobs.error.message);
    let done = 0;
    for (const job of jobs) {
      job.idempotencyKey ??= newKey();
      try {
        await post(grainWrite(kind, method, key, job.ID), job.idempotencyKey);
        done++;
      } catch (error) {
        if (error.reason === "REFUSED") continue; // the job has gone
        error.message = `Stopped after ${done} of ${plural(jobs.length, "job")}: ${error.message}`;
        throw error;
      }
    }
    return `${method === "Retry" ? "Retried" : "Dropped"} ${done} of ${plural(jobs.length, "job")}.${done < jobs.length ? " The others had already gone." : ""}`;
  };
  return act({ title: `${method} of all dead jobs`, of: [kind, key], starts: method === "Retry", confirm, run });
}

// cards returns the view.
export function cards(queue, { of, mayWrite }) {
  const { kind, key } = queue;
  const button = (method, id) => mayWrite && h("button", { type: "button", "aria-label": `${method} ${id}`, onclick: () => act({
    title: `${method} of ${id}`, of: [kind, key], starts: method === "Retry",
    confirm: () => ask([`${method} the job `, name(id), "?"], repairs[method][0], method),
    run: (send) => send(grainWrite(kind, method, key, id)).then(() => repairs[method][1]),
  }) }, method);
  const list = (id, title, columns, cells, controls) => {
    const jobs = queue[id];
    if (jobs.length === 0 && !of.get(id)) return noCard();
    const rows = jobs.slice(0, shown).map((job) => [oneLine(name(job.ID), job.ID), job.Group && oneLine(name(job.Group), job.Group), ...cells(job)]);
    return h("section", {}, cardTitle(title, controls),
      rows.length > 0 ? table(id, "", ["Job", "Group", ...columns, ...numeric("Actions")], rows) : h("p", {}, "There are no more jobs."),
      pager(jobs.length > shown && hashOf("/key", { kind, key, [id]: jobs[shown - 1].ID }), of.get(id) && hashOf("/key", { kind, key })));
  };
  const error = ({ Fault }) => Fault && h("span", { class: "bad" }, whole(faultText({ ...Fault, Message: Fault.Message?.replace(`${kind}/Work: `, "") })));
  const forAll = mayWrite && queue.Dead > 1 &&
    ["Retry", "Drop"].map((method) => h("button", { type: "button", onclick: () => repairAll(queue, method) }, `${method} all`));
  return [
    h("section", { id: "jobs", class: "figures" }, queue.Waiting + queue.Running + queue.Dead === 0 ?
      empty("No jobs", "Jobs appear here while they wait or run, and if they have failed for good.") :
      facts(["Waiting", amount(queue.Waiting)], ["Running", amount(queue.Running)], ["Dead", amount(queue.Dead, "bad")], ["Longest wait", longestWait([queue])])),
    list("dead", "Dead jobs", ["Request", "Error"], (job) => [request(job), error(job), [button("Retry", job.ID), button("Drop", job.ID)]], forAll),
    list("pending", "Waiting and running jobs", ["Status", "Request", ...numeric("Attempts"), "Last error"], (job) => [
      job.Running ? badge("busy", "Running") : [badge("dim", "Waiting"), job.At && h("small", {}, "until ", moment(Date.parse(job.At)))],
      request(job), job.Attempts > 0 && count(job.Attempts), error(job),
      button(job.Running ? "Interrupt" : "Drop", job.ID),
    ]),
    settings(queue.info),
  ];
}

function request({ Request, Unreadable, Done }) {
  if (Unreadable) return ["Unreadable: ", whole(Unreadable)];
  if (Done) return "The job has ended, but its result was refused. A retry only sends the result again.";
  return unversioned(Request) !== undefined && foldedCell(unversioned(Request));
}

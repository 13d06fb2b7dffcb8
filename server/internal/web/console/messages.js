// The view of the stuck messages, in which many messages can be retried or dropped at once.
import { may, mayReadAll, scopes } from "./access.js";
import { act } from "./actions.js";
import { apiWrite, call, isDenied, post } from "./api.js";
import { ask, h, steady, submitted, table } from "./dom.js";
import { cell, masked, parse } from "./fields.js";
import { keyLink, moment, name, plural } from "./format.js";
import { causeOf, isInternal, kindNamed, methodTitle, typeOf } from "./library.js";
import { badge, empty, heading, pager, unavailable } from "./parts.js";
import { expire, polled } from "./polled.js";

const shown = 50; // messages on a page
const perCall = 200; // messages that one call retries or drops

const filters = ["kind", "prefix", "status", "method", "error"];

// filterOf returns the filters that are set in a URL's query or in a form.
const filterOf = (query) => Object.fromEntries(filters.filter((field) => query.get(field)).map((field) => [field, query.get(field)]));

const link = (query) => `#/messages?${new URLSearchParams(query)}`;

const idOf = ({ ref }) => JSON.stringify([ref.kind, ref.key, ref.id]);

const grainOf = (ref) => JSON.stringify([ref.kind, ref.key]);

// visit holds the state of the view at one address: the IDs of the selected messages, and the progress of an action.
let visit = {};

const mayChange = ({ ref }) => may("write", ref.kind, ref.key);

// list returns at most the given number of messages, and the cursor of the following messages.
async function list(filter, after, most, signal) {
  const messages = [];
  do {
    const page = await call("MessageService/List", { ...filter, after, limit: Math.min(most - messages.length, 1000) }, signal);
    messages.push(...page.messages);
    after = page.next;
  } while (after && messages.length < most);
  return { messages, next: after };
}

// ownFilters returns a filter for each part of the keys that the user may read, unless the user may read all keys.
const ownFilters = (kinds) => (mayReadAll() ? [] :
  kinds.flatMap(({ name: kind }) => scopes("read", kind).filter(({ all }) => all).map(({ key }) => (key ? { kind, prefix: key } : { kind }))));

export function messages(query, kinds, show) {
  if (visit.address !== location.hash) visit = { address: location.hash, selected: new Set(), busy: "" };
  const { selected, busy } = visit;
  const own = ownFilters(kinds);
  const filter = { ...(!query.get("kind") && own[0]), ...filterOf(query) };
  // The rows must not move while the user selects them.
  const { value: page, error } = polled(["messages", filter, query.get("after")], (signal) => list(filter, query.get("after") ?? "", shown, signal),
    show, { every: selected.size > 0 ? Infinity : undefined });
  const found = steady("stuck", page?.messages ?? [], idOf);
  const changeable = found.filter(mayChange);
  const picked = changeable.filter((message) => selected.has(idOf(message)));
  const button = (title, action, find, enabled, scope) =>
    h("button", { type: "button", disabled: !enabled || busy !== "", onclick: () => repair(action, find, scope, show) }, title);
  const all = async () => (await list(filter, "", Infinity)).messages.filter(mayChange);
  const top = heading("Stuck messages", { note: "Messages that have failed at least three times, or whose sender has no handler for their refusal." });
  if (page?.messages.length === 0 && query.size === 0 && own.length === 0) return [top, h("section", {}, empty("No messages are stuck", "This page keeps checking."))];
  const summary = `${plural(found.length, "message")} on this page${changeable.length > 0 ? `, ${picked.length} selected` : ""}.`;
  return [top, h("section", {},
    filterForm(filter, kinds),
    own.length > 1 && h("p", { class: "links" }, "Your rights cover:", own.map((one) => h("a", { href: link(one) }, name(`${one.kind} ${one.prefix ?? ""}*`)))),
    error ? unavailable(error) : h("p", { role: "status" }, busy || (!page ? "Searching …" : found.length ? summary : "No stuck messages match.")),
    isDenied(error) && h("p", {}, "If you may read only some keys, choose their kind, and enter their beginning."),
    changeable.length > 0 && h("p", { id: "repairs", class: "toggles" },
      h("button", { type: "button", onclick: () => {
        selected.clear();
        if (picked.length === 0) changeable.forEach((message) => selected.add(idOf(message)));
        show();
      } }, picked.length ? "Select none" : "Select this page"),
      button("Retry selected", "Retry", () => picked, picked.length > 0), button("Drop selected", "Drop", () => picked, picked.length > 0),
      h("span", { class: "gap" }), button("Retry all that match", "Retry", all, true, scopeOf(filter)), button("Drop all that match", "Drop", all, true, scopeOf(filter))),
    found.length > 0 && table("stuck", "A refused message waits at its sender, and a failing message waits at its recipient.",
      ["Select", "Waits at", "Status", "Message", "Error"], found.map((message) => row(message, kinds, show))),
    pager(page?.next && link({ ...filter, after: page.next }), query.get("after") && link(filter)))];
}

// filterForm returns the form of the filters. Its key makes the form show a filter that was set by a link.
function filterForm(filter, kinds) {
  const text = (label, field) => h("label", {}, label, h("input", { name: field, value: filter[field], size: 12, autocapitalize: "off", spellcheck: "false", dir: "auto" }));
  const choice = (label, field, values) => h("label", {}, label, h("select", { name: field },
    [...new Set(["", ...values, filter[field] ?? ""])].map((value) => h("option", { value, selected: value === (filter[field] ?? "") }, value || "any"))));
  return h("form", { id: "filters", "data-key": link(filter), onsubmit: submitted((form) => {
    if (location.hash === link(filterOf(form))) expire();
    else location.hash = link(filterOf(form));
  }) },
    choice("Kind", "kind", kinds.map((kind) => kind.name)), text("Key prefix", "prefix"), choice("Status", "status", ["refused", "failed"]),
    text("Method", "method"), text("Error contains", "error"), h("button", {}, "Search"));
}

function row(message, kinds, show) {
  const { ref, status, failures, from, to, method, task, schedule, request, error, sentAtMs } = message;
  const other = from === to ? [] : from === `${ref.kind}/${ref.key}` ? ["to ", name(to)] : ["from ", name(from)];
  const type = typeOf(kindNamed(kinds, ref.kind));
  const isWrapped = isInternal(method) || (task && type !== "grain"); // around the program's request
  const { selected } = visit;
  return [
    mayChange(message) && h("input", { type: "checkbox", "aria-label": `Select message ${ref.id}`, checked: selected.has(idOf(message)), oninput: () => {
      if (!selected.delete(idOf(message))) selected.add(idOf(message));
      show();
    } }),
    [keyLink(ref.kind, ref.key), h("small", {}, name(ref.kind))],
    [status === "failed" ? badge("warn", `failed ${plural(failures, "time")}`) : badge("bad", status), h("small", {}, "sent ", moment(sentAtMs))],
    [
      name(methodTitle(method, task && type)), task ? " (task)" : schedule && [" (", name(schedule), ")"], " ", h("span", { class: "tag" }, other),
      h("small", { class: "short" }, cell(masked(isWrapped ? parse(request)?.Request : parse(request)))),
    ],
    name(causeOf(error)),
  ];
}

// scopeOf says which messages a filter selects. The form may show another filter, which the user has
// typed but not submitted.
function scopeOf(filter) {
  const parts = Object.entries(filter).map(([field, value], i) => [i ? ", " : "", `${field} `, name(JSON.stringify(value))]);
  return parts.length ? ["These messages match the last search: ", parts, ". "] : "These are all stuck messages, without any filter. ";
}

// approved asks whether to retry or drop the messages. To drop several messages, the user must type
// their number.
function approved(action, messages, scope) {
  const n = messages.length;
  const question = `${action} ${n} ${n === 1 ? "message" : "messages"}?`;
  if (action === "Retry") return ask(question, [scope, "Refused messages are sent again, and failed messages are tried again now. Each message is still applied only once."], action);
  const background = messages.filter(({ task, schedule }) => task || schedule).length;
  return ask(question, [scope, `A dropped message is never applied. This cannot be undone.${background ? ` It also cancels ${plural(background, "task or periodic reminder", "tasks or periodic reminders")}.` : ""}`],
    action, n > 1 ? [{ label: `Type ${n} to confirm `, pattern: String(n), inputmode: "numeric", autocomplete: "off" }] : []);
}

// repair retries or drops the messages that find returns. Only messages that the user has approved are changed, even
// if more messages have become stuck since.
async function repair(action, find, scope, show) {
  const own = visit;
  const report = (text) => {
    own.busy = text;
    show();
  };
  const finish = () => {
    own.selected.clear();
    report("");
  };
  report("Counting …");
  /** @type {{ messages?: any[], error?: Error }} */
  const found = await Promise.resolve(find()).then((messages) => ({ messages }), (error) => ({ error }));
  report("");
  if (location.hash !== own.address) return;
  const { messages = [], error } = found;
  await act({
    title: `${action} of ${plural(messages.length, "message")}`, of: scope ? own.address : messages.map(idOf), starts: action === "Retry",
    confirm: () => messages.length === 0 || approved(action, messages, scope),
    run: () => (error ? Promise.reject(new Error(error.message)) : apply(action, messages, report).finally(finish)),
  });
}

// apply returns a summary. It is safe to repeat.
async function apply(action, messages, report) {
  if (messages.length === 0) return "No stuck messages match.";
  const sum = { done: 0, gone: 0, failures: [] };
  const summary = () => `${action === "Retry" ? "Sent" : "Dropped"} ${sum.done} of ${plural(messages.length, "message")}` +
    `${action === "Retry" ? " again" : ""}${sum.gone ? `; ${sum.gone} had already gone` : ""}.`;
  for (let at = 0; at < messages.length; at += perCall) {
    report(summary());
    const refs = messages.slice(at, at + perCall).map(({ ref }) => ref);
    const failed = new Set(action === "Retry" ? sum.failures.map(({ ref }) => grainOf(ref)) : []); // their later messages must not overtake the failed ones
    const ready = refs.filter((ref) => !failed.has(grainOf(ref)));
    sum.failures.push(...refs.filter((ref) => failed.has(grainOf(ref))).map((ref) => ({ ref })));
    if (!ready.length) continue;
    const { results } = await post(apiWrite(`MessageService/${action}`, { messages: ready })).catch((error) => {
      error.message = `${summary()} ${error.message}`;
      throw error;
    });
    Object.assign(sum, { done: sum.done + results.done, gone: sum.gone + results.gone, failures: [...sum.failures, ...results.failures] });
  }
  const [first] = sum.failures;
  if (first) throw new Error(`${summary()} ${sum.failures.length} failed, the first with ${first.reason}: ${first.message}`);
  return action === "Retry" ? `${summary()} A message that fails again returns to this list.` : summary();
}

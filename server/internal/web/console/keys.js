// The views for finding a key, showing its state and owner, and changing it.
import { act, submit } from "./actions.js";
import { answered, call, change, exact, grain } from "./api.js";
import { ask, h, noCard, numeric, submitted, table } from "./dom.js";
import { cell, fieldList, foldedCell, isRecord, member, namesOf, parse, pretty, source } from "./fields.js";
import { hashOf, keyLink, lasted, listHash, moment, name, plural, seconds, wordsOf } from "./format.js";
import { historyLink } from "./history.js";
import * as jobs from "./jobs.js";
import { isInternal, kindLink, kindNamed, methodTitle, typeOf } from "./library.js";
import { cardTitle, empty, heading, pager, unavailable } from "./parts.js";
import * as run from "./run.js";

export const builtIn = ["counter", "map", "lock"];
const shown = 50;
const shownOfEach = 10;
const mostColumns = 8; // of the values of a collection

export const kindsOf = (activity, declared) =>
  [...new Set([...builtIn, ...declared.map(({ name }) => name), ...(activity?.status.nodes.flatMap((node) => node.kinds) ?? [])])];

// find lists the keys that have the prefix in the query's text: a page of one kind, or the first keys of
// each kind. It reads no values. If the user may not list a kind, find tries to read the exact key instead.
export async function find(of, kinds) {
  const [text, only, after] = ["text", "kind", "after"].map((field) => of.get(field) ?? "");
  const results = await Promise.all((only ? [only] : kinds).map(async (kind) => {
    try {
      const { keys, next } = await call("KeyService/List", { kind, prefix: text, after, limit: only ? shown : shownOfEach });
      return { kind, keys, next };
    } catch (error) {
      if (!answered(error)) throw error;
      try {
        return { kind, keys: text ? (await call("KeyService/Get", { kind, keys: [text] })).keys.filter(exists) : [], refused: error.message };
      } catch {
        return { kind, keys: [], refused: error.message };
      }
    }
  }));
  return { query: String(of), results };
}

const exists = ({ counter, map, lock, grain }) => (counter ? counter.value !== "0" : map ? map.found : lock ? lock.held : grain !== undefined);

const keysHash = (fields) => hashOf("/keys", fields);

export function search(of, results, declared) {
  const [text, only] = [of.get("text") ?? "", of.get("kind") ?? ""];
  const found = results?.filter(({ keys, next }) => keys.length > 0 || next) ?? [];
  const total = found.reduce((sum, { keys }) => sum + keys.length, 0);
  const listOf = (kind) => (kindNamed(declared, kind) ? listHash({ kind, prefix: text }) : keysHash({ text, kind }));
  const card = ({ kind, keys, next }) => h("section", {},
    cardTitle(name(kind), !only && h("a", { href: listOf(kind), "aria-label": `All keys of ${kind}` }, "All keys")),
    h("ul", { class: "keys" }, keys.map(({ key }) => h("li", {}, keyLink(kind, key))), next && h("li", { class: "dim" }, "…")),
    only && pager(next && keysHash({ text, kind, after: next }), of.get("after") && keysHash({ text, kind })));
  return [
    heading(text ? ["Keys that begin with ", name(text)] : "Keys", {
      note: h("span", { role: "status" }, !results ? "Searching …" : `${plural(total, "key")} on this page.`),
    }),
    results && found.length === 0 ? h("section", {}, empty("No keys found", "A key appears after its first write. Upper and lower case differ.")) :
      h("div", { id: "found", class: "halves" }, found.map(card)),
    h("div", { class: "dim" }, results?.filter(({ refused }) => refused).map(({ kind, refused }) => h("p", {}, name(kind), " cannot be listed: ", refused))),
  ];
}

// viewOf returns the module that presents a run or a queue, unless the address asks for the stored data. Both modules
// have the functions read, status, actions and cards.
function viewOf(of, declared) {
  if (of.has("stored") || of.has("collection")) return undefined;
  return { workflow: run, queue: jobs }[typeOf(kindNamed(declared, of.get("kind")))];
}

// read returns the state, the owner and the messages of the key in an address. If the address names a collection, the
// result also has that page of entries. subject is the run or the queue, if the key is one.
export async function read(of, declared) {
  const [kind, key, page] = [of.get("kind") ?? "", of.get("key") ?? "", pageOf(of)];
  const failed = (error) => ({ error: error.message });
  const [state, owner, messages, entries] = await Promise.all([
    call("KeyService/Get", { kind, keys: [key] }).then(({ keys }) => keys[0], failed),
    call("ClusterService/Where", { key }).catch(failed),
    builtIn.includes(kind) ? [] : grain(kind, "$messages", key, {}).catch(() => []),
    page.collection && call("KeyService/Get", { kind, keys: [key], entries: { ...page, limit: shown } }).then(({ entries }) => entries, failed),
  ]);
  const subject = !state.error && (await viewOf(of, declared)?.read({ kind, key }, state.grain, of).catch(failed));
  return { query: String(of), state, owner, messages: messages ?? [], entries, subject };
}

// draft is the version that the map entry had when the user started to edit it.
let draft;
export const forgetDraft = () => (draft = undefined);

const lists = { workflow: ["#/workflows", "Workflows"], queue: ["#/queues", "Queues"], grain: ["#/keys", "Keys"] };

const isStuck = ({ status }) => ["failed", "refused"].includes(status);

// key returns the view of the key in an address. The second argument is the result of read, or empty while that runs.
export function key(of, { state, owner, messages, entries, subject }, declared, hasHistory) {
  const id = { kind: of.get("kind") ?? "", key: of.get("key") ?? "" };
  const own = kindNamed(declared, id.kind);
  const [href, title] = lists[typeOf(own)];
  const trail = [h("a", { href }, title), kindLink(declared, id.kind)];
  const note = owner?.node ? [`Shard ${owner.shard}, on node `, name(owner.node), "."] : owner?.error;
  const top = (more) => heading(name(id.key), { trail, ...more });
  const storedLink = h("p", { class: "links" }, pageLink(id, { stored: true }, "Stored data"));
  if (!state) return [top(), unavailable()];
  const error = state.error ?? subject?.error;
  if (error) return [top({ note }), h("p", { class: "notice bad" }, name(error)), !state.error && storedLink, pendingMessages(id, messages)];

  const view = subject && viewOf(of, declared);
  if (view) {
    const mayWrite = own.methods.some(({ write }) => write);
    return [
      top({ status: view.status(subject), actions: mayWrite && view.actions(subject, messages) }),
      h("div", { class: "stack" }, view.cards(subject, { of, messages, mayWrite })),
      pendingMessages(id, messages.filter((message) => isStuck(message) && !message.task)),
      callForm(id, own.methods.filter((method) => view.offers?.(subject, method.name) ?? true)),
      storedLink,
    ];
  }
  return [
    top({ note }),
    h("section", {}, cardTitle("State", hasHistory && id.kind !== "lock" && historyLink(id, "History")), stateOf({ ...id, state })),
    state.collections?.length > 0 ? collections(id, state.collections) : noCard(),
    entries && entryPage(id, pageOf(of), entries),
    pendingMessages(id, messages),
    !builtIn.includes(id.kind) && callForm(id, own?.methods),
  ];
}

function stateOf(of) {
  const { counter, map, lock, grain } = of.state;
  if (counter) return counterState(of, counter);
  if (map) return mapState(of, map);
  if (lock) return lockState(of, lock);
  return grain ? [fieldList(parse(grain)), source(pretty(grain))] : h("p", {}, "The grain has no state.");
}

const expiry = (ttl) => ttl && h("p", {}, `Expires in ${lasted(seconds(ttl))}.`);

function counterState({ key }, { value, ttl }) {
  const add = (delta) => submit({
    title: `Adding ${delta}`, of: key, repeats: true,
    run: (once) => change("CounterService/Add", { key, delta }, once).then(() => `Added ${delta}.`),
  });
  const set = (to) => act({
    title: `Setting the value to ${to}`, of: key,
    confirm: () => ask("Replace the value?", `The current value is ${value}. Any concurrent additions will be overwritten.`, "Replace"),
    run: (once) => change("CounterService/Set", { key, value: to }, once).then(() => "The value was replaced."),
  });
  const number = (field, placeholder) => h("input", { name: field, inputmode: "numeric", pattern: "-?[0-9]+", required: true, autocomplete: "off", placeholder });
  return [
    h("p", { class: "value" }, value), h("div", {}, expiry(ttl)),
    h("form", { onsubmit: submitted((form) => add(form.get("delta"))) }, h("label", {}, "Add ", number("delta", "1 or -1")), h("button", {}, "Add")),
    h("form", { onsubmit: submitted((form) => set(form.get("value"))) }, h("label", {}, "Set to ", number("value")), h("button", {}, "Set")),
  ];
}

function mapState({ key }, { found, value, text, version, ttl }) {
  const save = (form, element) => {
    const typed = form.get("text");
    const request = { key, expectedVersion: draft ?? version, text: text?.includes("\r\n") ? typed.replace(/\r?\n/g, "\r\n") : typed };
    return submit({ title: "Saving the entry", of: [key, typed], run: async (once) => {
      const saved = await change("MapService/CompareAndSwap", request, once);
      if (!saved.swapped) throw new Error("The entry changed after you started editing it. Copy your text and open the key again.");
      if (element.isConnected && element.elements.text.value === typed) {
        element.elements.text.defaultValue = typed;
        element.reset(); // the field follows the entry again
        forgetDraft();
      } else if (element.isConnected) {
        draft = saved.version;
      }
      return "Saved.";
    } });
  };
  const remove = () => act({
    title: "Deleting the entry", of: key,
    confirm: () => ask("Delete the entry?", "This cannot be undone.", "Delete"),
    run: (once) => change("MapService/Delete", { key, ifVersion: version }, once).then(() => "The entry was deleted."),
  });
  return [
    found ? h("p", {}, `Version ${version}.`) : h("p", {}, "The entry does not exist."), h("div", {}, expiry(ttl)),
    found && text === undefined ? h("p", {}, `${atob(value).length} bytes of binary data.`) :
      h("form", { oninput: () => (draft ??= version), onsubmit: submitted(save) },
        h("label", {}, "Value", h("textarea", { name: "text", rows: 8, dir: "auto", spellcheck: "false" }, text ?? "")), h("button", {}, "Save")),
    found && h("button", { type: "button", onclick: remove }, "Delete"),
  ];
}

function lockState({ key }, { held, permits, holds, waiters, holders, queue }) {
  if (!held && !waiters) return h("p", {}, "The lock is free.");
  return [
    h("p", {}, `${plural(holds, "holder")}${permits > 1 ? ` (at most ${permits})` : ""}, ${plural(waiters, "waiter")}.`),
    table("holders", "Holders", ["Owner", "Held for", "Lease expires in", "Token"], holders.slice(0, shown).map((holder) =>
      [name(holder.owner), holder.heldFor ? lasted(seconds(holder.heldFor)) : "–", lasted(seconds(holder.ttl)), holder.token])),
    queue.length > 0 && table("queue", "Waiters, in queue order", ["Owner", "State"], queue.slice(0, shown).map((waiter) => [name(waiter.owner), waiter.away ? "not reconnected yet" : "waiting"])),
    held && h("button", { type: "button", onclick: () => act({
      title: "Releasing the lock", of: key,
      confirm: () => ask("Force-release the lock?",
        "The holder is not notified and may still be working. Writes that it guards with its fencing token will be rejected. Make sure that it has stopped.",
        "Release", [{ label: "Reason (recorded in the log) ", maxlength: 200 }]),
      run: (once, [reason]) => change("LockService/ForceRelease", { key, reason }, once).then(() => "The lock was released."),
    }) }, "Force release"),
  ];
}

// A kind does not declare which of its methods destroy something, so the words of their names must tell.
const destructive = /\b(abort|cancel|clear|close|delete|destroy|discard|drop|erase|forget|interrupt|leave|purge|remove|reset|revoke|terminate|truncate|wipe)\b/;

function callMethod({ kind, key }, method, text, reads) {
  const explanation = ["The method may destroy data or work of ", name(kind), " ", name(key), ". That cannot be undone."];
  return (reads ? act : submit)({
    title: method, of: [kind, key, pretty(text)], reads, repeats: !reads,
    confirm: () => reads || !destructive.test(wordsOf(method)) || ask(["Call ", name(method), "?"], explanation, `Call ${method}`, [], "Back"),
    run: async (once) => `${method} returned ${JSON.stringify(await grain(kind, method, key, text ? exact(text) : undefined, once))}`,
  });
}

// callForm returns the form that calls a method. Choosing a method fills in a sample of its request.
// methods is undefined if this node does not have the kind, and the user then types the method's name.
function callForm({ kind, key }, methods) {
  if (methods?.every(({ internal }) => internal)) return noCard();
  const named = (method) => methods?.find(({ name }) => name === method);
  const group = (label, write) => {
    const options = methods.filter((method) => method.write === write && !method.internal && !isInternal(method.name)).map(({ name }) => h("option", {}, name));
    return options.length > 0 && h("optgroup", { label }, options);
  };
  const fill = ({ target }) => (target.form.elements.request.value = pretty(named(target.value)?.sampleRequest ?? ""));
  return h("section", {}, h("h2", {}, "Call a method"),
    h("form", { onsubmit: submitted((form) => {
      const method = form.get("method").trim();
      return callMethod({ kind, key }, method, form.get("request").trim(), named(method)?.write === false);
    }) },
      h("label", {}, "Method ", methods ?
        h("select", { name: "method", required: true, oninput: fill }, h("option", { value: "" }, "Choose …"), group("Reads", false), group("Writes", true)) :
        h("input", { name: "method", required: true, autocapitalize: "off", spellcheck: "false" })),
      h("label", {}, "Request (JSON)", h("textarea", { name: "request", rows: 3, autocapitalize: "off", spellcheck: "false" })),
      h("button", { class: "strong" }, "Call")));
}

// pageOf returns the page of entries that the query of a key's view selects.
const pageOf = (query) => ({ collection: query.get("collection") ?? "", after: query.get("after") ?? "", backward: query.get("backward") === "true" });

const pageLink = (of, page, text) => h("a", { href: `#/key?${new URLSearchParams({ ...of, ...page })}` }, text);

const collectionType = ({ name, keyType }) => (name.endsWith(".subscribers") ? "subscribers" : keyType ? "table" : "feed");

function collections(of, all) {
  return h("section", {}, h("h2", {}, "Collections"),
    table("collections", "The tables and feeds of this grain", ["Name", "Type", "Entries"], all.map((one) =>
      [pageLink(of, { collection: one.name, backward: !one.keyType }, name(one.name)), collectionType(one), one.len])));
}

// entryTable has a column for each field of the values, if they are records with few fields.
function entryTable(entries, backward) {
  const timed = entries.some(({ atMs }) => Number(atMs) > 0);
  const values = entries.map(({ value }) => parse(value));
  const names = namesOf(values);
  const paths = values.every(isRecord) && names.length <= mostColumns ? names.map((field) => [field]) : [[]];
  return table("entries", `Entries in ${backward ? "descending" : "ascending"} order`,
    ["Key", ...(timed ? ["Time"] : []), ...paths.map(([field]) => field ?? "Value")],
    entries.map(({ key, atMs }, i) =>
      [cell(parse(key), Infinity), ...(timed ? [moment(Number(atMs))] : []), ...paths.map((path) => foldedCell(member(values[i], path), path[0]))]));
}

function entryPage(of, { collection, after, backward }, { error, entries, next }) {
  return h("section", { tabindex: -1, "data-start": true }, h("h2", {}, "Entries of ", name(collection)),
    error ? h("p", { class: "bad" }, error) : entries.length === 0 ? h("p", {}, "There are no entries on this page.") : entryTable(entries, backward),
    h("p", {},
      next && [pageLink(of, { collection, backward, after: next }, "Next page"), " · "],
      after && [pageLink(of, { collection, backward }, "First page"), " · "],
      pageLink(of, { collection, backward: !backward }, "Reverse the order")));
}

// backgroundNote returns the text that marks a message as a task or a periodic reminder.
function backgroundNote({ schedule, task }) {
  if (schedule) return ` (${schedule})`;
  if (!task) return "";
  return task.ended ? " (result of a task)" : task.attempt ? ` (task, attempt ${task.attempt})` : " (task)";
}

const results = { Retry: "The message is being tried again. It stays here if it fails again.", Drop: "The message was dropped." };

// changeMessage retries or drops a message, and returns a description of the result.
async function changeMessage(action, message) {
  const { done, failures } = (await call(`MessageService/${action}`, { messages: [message] })).results;
  if (failures.length) throw new Error(failures[0].message);
  return done ? results[action] : "The message had already gone.";
}

function pendingMessages({ kind, key }, messages) {
  if (messages.length === 0) return noCard();
  const button = (title, id, explanation) => h("button", { type: "button", "aria-label": `${title} ${id}`, onclick: () => act({
    title, of: [kind, key, id],
    confirm: () => !explanation || ask(`${title} the message?`, explanation, title),
    run: () => changeMessage(title, { kind, key, id }),
  }) }, title);
  const other = (address) => address !== `${kind}/${key}` && name(address);
  const actions = ({ id, status, schedule, task }) => {
    const stuck = isStuck({ status });
    const effect = task ? "The task is canceled, and its grain receives no result." : schedule ? "The periodic reminder is canceled." : "The message is deleted and will never be delivered.";
    return Boolean(stuck || task || schedule) && [stuck && button("Retry", id), button("Drop", id, effect)];
  };
  return h("section", {}, h("h2", {}, "Messages"),
    table("messages", "Pending messages to and from this grain", ["Status", "From", "To", "Method", "Request", "When", "Error or name", ...numeric("Actions")],
      messages.slice(0, shown).map((message) => [
        message.status, other(message.from), other(message.to),
        name(methodTitle(message.method.slice(message.method.indexOf("/") + 1)) + backgroundNote(message)),
        h("span", { class: "short" }, cell(message.request)),
        message.due_at ? moment(Date.parse(message.due_at)) : "–", (message.why ?? message.name) && name(message.why ?? message.name),
        actions(message),
      ])));
}

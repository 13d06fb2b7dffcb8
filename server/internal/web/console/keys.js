// The views for finding a key, showing its state and owner, and changing it.
import { covers, may, mayOperate, scopes } from "./access.js";
import { act, replyText, submit } from "./actions.js";
import { apiWrite, call, exact, failed, grain, grainWrite, post, signedIn } from "./api.js";
import { collections, entryPage, pageLink, readEntries } from "./collections.js";
import { ask, h, noCard, numeric, submitted, table } from "./dom.js";
import { cell, fieldList, parse, pretty, source } from "./fields.js";
import { count, hashOf, keyLink, keyText, lasted, listHash, moment, name, plural, seconds, wordsOf } from "./format.js";
import { historyLink } from "./history.js";
import * as jobs from "./jobs.js";
import { causeOf, isInternal, kindLink, kindNamed, methodTitle, typeOf } from "./library.js";
import { cardTitle, empty, heading, pager, signInButton, unavailable } from "./parts.js";
import { polled, shortestPause } from "./polled.js";
import * as run from "./run.js";

export const builtIn = ["counter", "map", "lock"];
const shown = 50;
const shownOfEach = 10;

export const kindsOf = (activity, declared) =>
  [...new Set([...builtIn, ...declared.map(({ name }) => name), ...(activity?.status.nodes.flatMap((node) => node.kinds) ?? [])])];

// within returns the scopes of a kind that have the keys with a prefix that the user may read. No scope covers another.
function within(kind, text) {
  const all = scopes("read", kind).flatMap((scope) => (scope.key.startsWith(text) ? scope : scope.all && covers(scope, text) ? { key: text, all: true } : []));
  all.sort((a, b) => a.key.length - b.key.length || b.all - a.all);
  return all.filter((scope, i) => !all.slice(0, i).some((wider) => covers(wider, scope.key)));
}

const exists = ({ counter, map, lock, grain }) => (counter ? counter.value !== "0" : map ? map.found : lock ? lock.held : grain !== undefined);

// find returns the first keys of a scope.
async function find({ kind, key, all }, after, limit, signal) {
  if (all) return call("KeyService/List", { kind, prefix: key, after, limit }, signal);
  return { keys: (await call("KeyService/Get", { kind, keys: [key] }, signal)).keys.filter(exists) };
}

const keysHash = (fields) => hashOf("/keys", fields);

// search returns the view of the keys that have the prefix in the address: a page of one kind, or the first keys of each kind.
export function search(of, kinds, declared, show) {
  const [text, only, after] = ["text", "kind", "after"].map((field) => of.get(field) ?? "");
  const searched = only ? [only] : kinds;
  const sources = searched.flatMap((kind) => within(kind, text).map((scope) => ({ kind, ...scope })));
  const isPartial = searched.some((kind) => !sources.some((scope) => scope.kind === kind && scope.all && scope.key === text));
  const { value: results, error } = polled(["keys", sources, after, only], (signal) => Promise.all(sources.map(async (scope) =>
    ({ ...scope, ...(await find(scope, after, only ? shown : shownOfEach, signal).catch(failed)) }))), show);
  const found = results?.filter(({ keys, next }) => keys?.length > 0 || next) ?? [];
  const failures = results?.filter((result) => result.error) ?? [];
  const total = found.reduce((sum, { keys }) => sum + keys.length, 0);
  const listOf = (kind, prefix) => (kindNamed(declared, kind) ? listHash({ kind, prefix }) : keysHash({ text: prefix, kind }));
  const card = ({ kind, key: prefix, all, keys, next }) => h("section", {},
    cardTitle(name(kind), !only && all && h("a", { href: listOf(kind, prefix), "aria-label": `All keys of ${kind}` }, "All keys")),
    h("ul", { class: "keys" }, keys.map(({ key }) => h("li", {}, keyLink(kind, key))), next && h("li", { class: "dim" }, "…")),
    only && pager(next && keysHash({ text: prefix, kind, after: next }), after && keysHash({ text: prefix, kind })));
  const rights = ["Your rights cover ", sources.length > 0 ? "only some" : "none", " of these keys. ", !signedIn() && signInButton()];
  const none = sources.length === 0 ? empty("You may not read these keys", rights) :
    isPartial ? empty("No keys found that you may read", rights) : empty("No keys found", "A key appears after its first write. Upper and lower case differ.");
  return [
    heading(text ? ["Keys that begin with ", keyText(text)] : "Keys", {
      note: h("span", { role: "status" }, !results ? !error && "Searching …" : total > 0 && [`${plural(total, "key")} on this page. `, isPartial && rights]),
    }),
    h("div", { class: "stack" }, failures.map((result) => h("section", {}, h("h2", {}, name(result.kind), " cannot be listed"), unavailable(result.error)))),
    error ? unavailable(error) : results && found.length + failures.length === 0 ? h("section", {}, none) : h("div", { id: "found", class: "halves" }, found.map(card)),
  ];
}

// viewOf returns the module that presents a run or a queue, unless the address asks for the stored data. Both modules
// have the functions read, status, actions and cards.
function viewOf(of, declared) {
  if (of.has("stored") || of.has("collection")) return undefined;
  return { workflow: run, queue: jobs }[typeOf(kindNamed(declared, of.get("kind")))];
}

// isAbsent reports whether nothing is stored under a key. Every key has a grain, so only a listing can tell.
async function isAbsent(kind, key) {
  if (!scopes("read", kind).some((scope) => scope.all && covers(scope, key))) return false;
  for (let after = ""; ; ) {
    const { keys, next, error } = await call("KeyService/List", { kind, prefix: key, after, limit: 1 }).catch(failed);
    if (error) return false;
    if (keys.length > 0 || !next) return keys[0]?.key !== key;
    after = next;
  }
}

// expiryOf returns when a key that has just been read expires, in milliseconds, or 0.
function expiryOf({ counter, map, expiresAtMs = 0 }) {
  const ttl = (counter ?? map)?.ttl;
  return ttl ? Date.now() + 1000 * seconds(ttl) : Number(expiresAtMs);
}

// read returns the state, the owner and the messages of the key in an address. If the address names a collection, the
// result also has that page of entries. subject is the run or the queue, if the key is one.
async function read(id, of, view) {
  const { kind, key } = id;
  const [state, owner, mail] = await Promise.all([
    call("KeyService/Get", { kind, keys: [key] }).then(({ keys }) => ({ ...keys[0], expires: expiryOf(keys[0]) }), failed),
    call("ClusterService/Where", { key }).catch(failed),
    builtIn.includes(kind) ? { messages: [] } : grain(kind, "$messages", key).then((messages) => ({ messages: messages ?? [] }), failed),
  ]);
  if (state.error) return { state, owner, mail };
  const mayBeAbsent = !view && !state.map && !state.lock && !state.collections?.length && !mail.messages?.length;
  const [subject, entries, absent] = await Promise.all([
    view?.read(id, state.grain, of).catch(failed),
    of.get("collection") && readEntries(id, of, state.collections).catch(failed),
    mayBeAbsent && isAbsent(kind, key),
  ]);
  return { state, owner, mail, entries, subject, absent };
}

// draft is the version that the map entry had when the user started to edit it.
let draft;
export const forgetDraft = () => (draft = undefined);

// typedCall is the call that the user has entered but not made. It outlasts a visit to a collection of its grain.
let typedCall = {};
export const forgetCall = () => (typedCall = {});

const lists = { workflow: ["#/workflows", "Workflows"], queue: ["#/queues", "Queues"], grain: ["#/keys", "Keys"] };

const isStuck = ({ status }) => ["failed", "refused"].includes(status);

// key returns the view of the key in an address.
export function key(of, declared, hasHistory, show) {
  const id = { kind: of.get("kind") ?? "", key: of.get("key") ?? "" };
  const own = kindNamed(declared, id.kind);
  const view = viewOf(of, declared);
  const { value, error: failure } = polled(["key", String(of), typeOf(own)], () => read(id, of, view), show, { every: shortestPause });
  const [href, title] = lists[typeOf(own)];
  const trail = [h("a", { href }, title), kindLink(declared, id.kind)];
  const top = (more) => heading(keyText(id.key), { trail, ...more });
  if (!value) return [top(), unavailable(failure)];

  const { state, owner, mail, entries, subject, absent } = value;
  const { messages = [] } = mail;
  const note = owner.node && [`Shard ${owner.shard}, on node `, name(owner.node), "."];
  const storedLink = h("p", { class: "links" }, pageLink(id, { stored: true }, "Stored data"));
  const error = state.error ?? subject?.error;
  if (error) return [top({ note }), h("section", {}, unavailable(error)), !state.error && storedLink, pendingMessages(id, of, messages)];

  const mayWrite = may("write", id.kind, id.key);
  const methods = own?.methods.filter(({ write }) => mayWrite || !write);
  const messageCard = (some) => (mail.error ? h("section", {}, h("h2", {}, "Messages"), unavailable(mail.error)) : pendingMessages(id, of, some));
  if (view) {
    return [
      top({ status: view.status(subject), actions: mayWrite && view.actions(subject, mail.messages) }),
      h("div", { class: "stack" }, view.cards(subject, { of, messages: mail.messages, mayWrite })),
      messageCard(messages.filter((message) => isStuck(message) && !message.task)),
      callForm(id, methods.filter((method) => view.offers?.(subject, method.name) ?? true)),
      storedLink,
    ];
  }
  return [
    top({ note }),
    h("section", {}, cardTitle("State", hasHistory && id.kind !== "lock" && historyLink(id, "History")),
      h("p", { id: "absent", class: "notice warn" }, absent && ["Nothing is stored under this key. ",
        state.counter ? "A counter that is 0 is not stored." : "It has had no write, has been deleted, or has expired. Check its spelling too."]),
      expiry(state.expires),
      stateOf({ ...id, state, absent, mayWrite })),
    state.collections?.length > 0 ? collections(id, state.collections) : noCard(),
    entries ? entryPage(id, of, entries) : noCard(),
    messageCard(messages),
    !builtIn.includes(id.kind) && callForm(id, methods),
  ];
}

function stateOf(of) {
  const { counter, map, lock, grain } = of.state;
  if (counter) return counterState(of, counter);
  if (map) return mapState(of, map);
  if (lock) return lockState(of, lock);
  if (of.absent) return grain && source(pretty(grain), "The state with which a new grain begins");
  return grain ? [fieldList(parse(grain)), source(pretty(grain))] : h("p", {}, "The grain has no state.");
}

// expiry shows a result of expiryOf.
const expiry = (at) => h("p", { id: "expiry" }, at > 0 && ["Expires at ", moment(at), `, in ${lasted(Math.max(0, at - Date.now()) / 1000)}.`]);

const [lowest, highest] = [String(-(2n ** 63n)), String(2n ** 63n - 1n)];

function counterState({ key, mayWrite }, { value }) {
  const add = (data, form) => submit(form, {
    title: `Adding ${data.get("delta")}`, of: key, repeats: true,
    run: (send) => send(apiWrite("CounterService/Add", { key, delta: data.get("delta") })).then(() => `Added ${data.get("delta")}.`),
  });
  // The method Set would remove the expiry. An addition that stops at the new value keeps it.
  const set = (to) => act({
    title: `Setting the value to ${to}`, of: key,
    confirm: () => ask("Replace the value?", `The current value is ${value}. Any concurrent additions will be overwritten. An expiry stays.`, "Replace"),
    run: async (send) => {
      const bound = BigInt(to) > BigInt(value) ? { delta: highest, max: to } : { delta: lowest, min: to };
      const reply = await send(apiWrite("CounterService/Add", { key, saturate: true, ...bound }));
      if (BigInt(reply.value) !== BigInt(to)) throw new Error(`The counter has changed meanwhile, and is now ${reply.value}. Set it again.`);
      return "The value was replaced.";
    },
  });
  const number = (field, placeholder) => h("input", { name: field, inputmode: "numeric", pattern: "-?[0-9]+", required: true, autocomplete: "off", placeholder });
  return [
    h("p", { class: "value" }, value),
    mayWrite && h("form", { onsubmit: submitted(add) }, h("label", {}, "Add ", number("delta", "1 or -1")), h("button", {}, "Add")),
    mayWrite && h("form", { onsubmit: submitted((form) => set(form.get("value"))) }, h("label", {}, "Set to ", number("value")), h("button", {}, "Set")),
  ];
}

function mapState({ key, mayWrite }, { found, value, text, version }) {
  const save = (form, element) => {
    const typed = form.get("text");
    const request = { key, expectedVersion: draft ?? version, text: text?.includes("\r\n") ? typed.replace(/\r?\n/g, "\r\n") : typed };
    return submit(element, { title: "Saving the entry", of: [key, typed], run: async (send) => {
      const saved = await send(apiWrite("MapService/CompareAndSwap", request));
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
    run: async (send) => {
      const reply = await send(apiWrite("MapService/Delete", { key, ifVersion: version }));
      return reply.found ? "The entry was deleted." : "The entry had already gone.";
    },
  });
  return [
    found ? h("p", {}, `Version ${version}.`) : h("p", {}, "The entry does not exist."),
    found && text === undefined ? h("p", {}, `${atob(value).length} bytes of binary data.`) :
      !mayWrite ? found && h("pre", { tabindex: 0 }, text.split("\n").map((line) => [name(line), "\n"])) :
      h("form", { oninput: () => (draft ??= version), onsubmit: submitted(save) },
        h("label", {}, "Value", h("textarea", { name: "text", rows: 8, dir: "auto", spellcheck: "false" }, text ?? "")), h("button", {}, "Save")),
    found && mayWrite && h("button", { type: "button", onclick: remove }, "Delete"),
  ];
}

function lockState({ key }, { held, permits, holds, waiters, holders, queue }) {
  if (!held && !waiters) return h("p", {}, "The lock is free.");
  return [
    h("p", {}, `${plural(holds, "holder")}${permits > 1 ? ` (at most ${permits})` : ""}, ${plural(waiters, "waiter")}.`),
    table("holders", "Holders", ["Owner", "Held for", "Lease expires in", "Token"], holders.slice(0, shown).map((holder) =>
      [name(holder.owner), holder.heldFor ? lasted(seconds(holder.heldFor)) : "–", lasted(seconds(holder.ttl)), holder.token])),
    queue.length > 0 && table("queue", "Waiters, in queue order", ["Owner", "State"], queue.slice(0, shown).map((waiter) => [name(waiter.owner), waiter.away ? "not reconnected yet" : "waiting"])),
    held && mayOperate() && h("button", { type: "button", onclick: () => act({
      title: "Releasing the lock", of: key,
      confirm: () => ask("Force-release the lock?",
        "The holder is not notified and may still be working. Writes that it guards with its fencing token will be rejected. Make sure that it has stopped.",
        "Release", [{ label: "Reason (recorded in the log) ", maxlength: 200 }]),
      run: async (send, [reason]) => {
        const { released, holders: ended } = await send(apiWrite("LockService/ForceRelease", { key, reason }));
        if (released === 0) throw new Error("The lock was already free, so nothing was released.");
        return `The lock was released. It was held by ${ended[0].owner}${released > 1 ? ` and ${released - 1} more` : ""}.`;
      },
    }) }, "Force release"),
  ];
}

// A kind does not declare which of its methods destroy something, so the words of their names must tell.
const destructive = /\b(abort|cancel|clear|close|delete|destroy|discard|drop|erase|forget|interrupt|leave|purge|remove|reset|revoke|terminate|truncate|wipe)\b/;

function requestOf(text) {
  try {
    return text ? exact(text) : undefined;
  } catch (error) {
    throw error instanceof SyntaxError ? new Error(`The request is not valid JSON (${error.message}). A text needs double quotes.`) : error;
  }
}

function callMethod({ kind, key }, method, text, reads, form) {
  const explanation = ["The method may destroy data or work of ", name(kind), " ", name(key), ". That cannot be undone."];
  const change = {
    title: method, of: [kind, key, parse(text)], reads, repeats: !reads,
    confirm: () => reads || !destructive.test(wordsOf(method)) || ask(["Call ", name(method), "?"], explanation, `Call ${method}`, [], "Back"),
    run: (send) => {
      const write = grainWrite(kind, method, key, requestOf(text));
      forgetCall(); // a later visit must not offer a call that may have been made
      return send(write).then((reply) => replyText(method, reply));
    },
  };
  return reads ? act(change) : submit(form, change);
}

// callForm returns the form that calls a method. Choosing a method fills in a sample of its request.
// methods is undefined if this node does not have the kind, and the user then types the method's name.
function callForm({ kind, key }, methods) {
  if (methods?.every(({ internal }) => internal)) return noCard();
  const grainID = JSON.stringify([kind, key]);
  const typed = typedCall.grainID === grainID ? typedCall : {};
  const keep = ({ currentTarget }) => (typedCall = { grainID, ...Object.fromEntries(new FormData(currentTarget)) });
  const named = (method) => methods?.find(({ name }) => name === method);
  const group = (label, write) => {
    const options = methods.filter((method) => method.write === write && !method.internal && !isInternal(method.name))
      .map(({ name }) => h("option", { selected: name === typed.method }, name));
    return options.length > 0 && h("optgroup", { label }, options);
  };
  const fill = ({ target }) => (target.form.elements.request.value = pretty(named(target.value)?.sampleRequest ?? ""));
  return h("section", {}, h("h2", {}, "Call a method"),
    h("form", { oninput: keep, onsubmit: submitted((data, form) => {
      const method = data.get("method").trim();
      return callMethod({ kind, key }, method, data.get("request").trim(), named(method)?.write === false, form);
    }) },
      h("label", {}, "Method ", methods ?
        h("select", { name: "method", required: true, oninput: fill }, h("option", { value: "" }, "Choose …"), group("Reads", false), group("Writes", true)) :
        h("input", { name: "method", value: typed.method, required: true, autocapitalize: "off", spellcheck: "false" })),
      h("label", {}, "Request (JSON)", h("textarea", { name: "request", rows: 3, autocapitalize: "off", spellcheck: "false" }, typed.request)),
      h("button", { class: "strong" }, "Call")));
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
  const { done, failures } = (await post(apiWrite(`MessageService/${action}`, { messages: [message] }))).results;
  if (failures.length) throw new Error(failures[0].message);
  return done ? results[action] : "The message had already gone.";
}

// pendingMessages lists the stuck messages first. Unless the address has all, it lists only the first messages.
function pendingMessages({ kind, key }, of, messages) {
  if (messages.length === 0) return noCard();
  const listed = messages.toSorted((a, b) => Number(isStuck(b)) - Number(isStuck(a))).slice(0, of.has("all") ? Infinity : shown);
  const total = messages.length + (messages.at(-1).omitted ?? 0);
  const button = (title, id, explanation) => h("button", { type: "button", "aria-label": `${title} ${id}`, onclick: () => act({
    title, of: [kind, key, id], starts: title === "Retry",
    confirm: () => !explanation || ask(`${title} the message?`, explanation, title),
    run: () => changeMessage(title, { kind, key, id }),
  }) }, title);
  const other = (word, address) => address && address !== `${kind}/${key}` && [word, name(address), " "];
  const actions = ({ id, status, schedule, task }) => {
    const stuck = isStuck({ status });
    const effect = task ? "The task is canceled, and its grain receives no result." : schedule ? "The periodic reminder is canceled." : "The message is deleted and will never be delivered.";
    return may("write", kind, key) && Boolean(stuck || task || schedule) && [stuck && button("Retry", id), button("Drop", id, effect)];
  };
  return h("section", {}, h("h2", {}, "Messages"),
    table("messages", "Pending messages to and from this grain", ["Status", "Message", "Error or name", ...numeric("Actions")],
      listed.map((message) => [
        [message.status, message.due_at && h("small", {}, "due ", moment(Date.parse(message.due_at)))],
        [
          name(methodTitle(message.method.slice(message.method.indexOf("/") + 1)) + backgroundNote(message)), " ",
          h("span", { class: "tag" }, other("from ", message.from), other("to ", message.to)), h("small", { class: "short" }, cell(message.request)),
        ],
        message.why ? name(causeOf(message.why)) : message.name && name(message.name),
        actions(message),
      ])),
    listed.length < total && h("p", {}, `Showing ${count(listed.length)} of ${plural(total, "message")}, the stuck ones first. `,
      listed.length < messages.length && h("a", { href: hashOf("/key", { ...Object.fromEntries(of), all: true }) }, "Show more")));
}

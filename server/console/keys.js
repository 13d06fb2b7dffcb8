// Search for a key, see its state and its owner, and change it.
import { Refusal, call, change, changeGrain, exact, grain } from "./api.js";
import { ask, h, table } from "./dom.js";
import { keyLink, lasted, moment, name, plural, seconds } from "./format.js";

const builtIn = ["counter", "map", "lock"];
const shown = 50;

export const kindsOf = (activity) => [...builtIn, ...new Set(activity?.status.nodes.flatMap((node) => node.kinds) ?? [])];

// find looks for keys of all kinds that begin with a text. Who may not list them may yet read one.
export async function find(text, kinds) {
  const results = await Promise.all(kinds.map(async (kind) => {
    try {
      const { keys, next } = await call("KeyService/List", { kind, prefix: text, limit: shown, values: true });
      return { kind, keys, more: next !== "" };
    } catch (error) {
      if (!(error instanceof Refusal)) throw error;
      try {
        return { kind, keys: text ? (await call("KeyService/Get", { kind, keys: [text] })).keys.filter(exists) : [], refused: error.message };
      } catch {
        return { kind, keys: [], refused: error.message };
      }
    }
  }));
  return { text, results };
}

const exists = ({ counter, map, lock, grain }) => (counter ? counter.value !== "0" : map ? map.found : lock ? lock.held : grain !== undefined);

export function search({ text, results } = { text: "" }) {
  const found = results?.flatMap(({ kind, keys }) => keys.map((key) => ({ kind, ...key }))) ?? [];
  const more = results?.filter(({ more }) => more).map(({ kind }) => kind) ?? [];
  const refused = results?.filter(({ refused }) => refused) ?? [];
  return h("section", {},
    h("h1", {}, text ? ["Keys that begin with ", name(text)] : "Keys"),
    !results && h("p", {}, "Looking …"),
    results && h("p", { role: "status" }, found.length ? plural(found.length, "key") : "There is none.", more.length > 0 && ` There are more of the kind ${more.join(", ")}: write more of the key.`),
    found.length > 0 && table("found", "Keys and their values", ["Key", "Kind", "Value"],
      found.map((one) => [keyLink(one.kind, one.key), name(one.kind), h("span", { class: "short" }, name(brief(one)))])),
    refused.map(({ kind, refused }) => h("p", { class: "dim" }, name(kind), ": ", refused)));
}

function brief({ counter, map, lock, grain }) {
  if (counter) return counter.value;
  if (map) return map.text ?? `${atob(map.value).length} bytes that are no text`;
  if (lock) return lock.held ? `held by ${lock.holders[0].owner}` : "free";
  return grain ?? "not readable";
}

// read returns a key with its state, its owner and its messages.
export async function read(kind, key) {
  const failed = (error) => ({ error: error.message });
  const [state, owner, messages] = await Promise.all([
    call("KeyService/Get", { kind, keys: [key] }).then(({ keys }) => keys[0], failed),
    call("ClusterService/Where", { key }).catch(failed),
    builtIn.includes(kind) ? [] : grain(kind, "$messages", key, {}).catch(() => []),
  ]);
  return { kind, key, state, owner, messages };
}

// draft is what somebody has begun to write: the version that it is to replace.
let draft;
export const forgetDraft = () => (draft = undefined);

export function key({ kind, key, state, owner, messages }, act) {
  return [
    h("section", {}, h("h1", {}, name(key)),
      h("p", {}, "Kind ", name(kind), owner?.error ? `. ${owner.error}` : owner && [", shard ", String(owner.shard), ", on the node ", name(owner.node), "."])),
    h("section", {}, h("h2", {}, "State"), !state ? h("p", {}, "Reading …") : state.error ? h("p", { class: "bad" }, state.error) : stateOf({ kind, key, state }, act)),
    messages?.length > 0 && mail({ kind, key, messages }, act),
  ];
}

function stateOf(of, act) {
  const { counter, map, lock, grain } = of.state;
  if (counter) return counterState(of, counter, act);
  if (map) return mapState(of, map, act);
  if (lock) return lockState(of, lock, act);
  return grainState(of, grain, act);
}

const expiry = (ttl) => ttl && h("p", {}, `It ends in ${lasted(seconds(ttl))}.`);

const submitted = (action) => async (event) => {
  event.preventDefault();
  await action(new FormData(event.target), event.target);
};

function counterState({ key }, { value, ttl }, act) {
  return [
    h("p", { class: "value" }, value), expiry(ttl),
    h("form", { onsubmit: submitted(async (form, element) => {
      if (await act(() => change("CounterService/Add", { key, delta: form.get("delta") }), "Added")) element.reset();
    }) }, h("label", {}, "Add ", h("input", { name: "delta", inputmode: "numeric", pattern: "-?[0-9]+", required: true, placeholder: "1 or -1" })), h("button", {}, "Add")),
    h("form", { onsubmit: submitted(async (form, element) => {
      if (!(await ask("Replace the value?", `It is ${value}. Whoever adds to it meanwhile loses that.`, "Replace"))) return;
      if (await act(() => change("CounterService/Set", { key, value: form.get("value") }), "Replaced")) element.reset();
    }) }, h("label", {}, "Set to ", h("input", { name: "value", inputmode: "numeric", pattern: "-?[0-9]+", required: true })), h("button", {}, "Set")),
  ];
}

function mapState({ key }, { found, value, text, version, ttl }, act) {
  const binary = found && text === undefined;
  return [
    found ? h("p", {}, `Version ${version}.`) : h("p", {}, "There is no entry."), expiry(ttl),
    binary ? h("p", {}, `${atob(value).length} bytes that are no text.`) : h("form", {
      oninput: () => (draft ??= version),
      onsubmit: submitted(async (form, element) => {
        const expectedVersion = draft ?? version;
        const done = await act(async () => {
          const { swapped } = await change("MapService/CompareAndSwap", { key, expectedVersion, text: text?.includes("\r\n") ? form.get("text").replace(/\r?\n/g, "\r\n") : form.get("text") });
          if (!swapped) throw new Error("Somebody changed the entry after you began to write. Copy your text, and open the key again.");
        }, "Saved");
        if (done) {
          forgetDraft();
          element.reset();
        }
      }),
    }, h("label", {}, "Value", h("textarea", { name: "text", rows: 8, dir: "auto", spellcheck: "false" }, text ?? "")), h("button", {}, "Save")),
    found && h("button", { type: "button", onclick: async () => {
      if (await ask("Delete the entry?", "Its value is gone then.", "Delete")) await act(() => change("MapService/Delete", { key, ifVersion: version }), "Deleted");
    } }, "Delete"),
  ];
}

function lockState({ key }, { held, permits, holds, waiters, holders, queue }, act) {
  if (!held && !waiters) return h("p", {}, "Nobody holds the lock.");
  return [
    h("p", {}, `${plural(holds, "owner has", "owners have")} it${permits > 1 ? ` of at most ${permits}` : ""}, ${plural(waiters, "waits", "wait")}.`),
    table("holders", "Who holds it", ["Owner", "For", "Lease ends in", "Token"], holders.slice(0, shown).map((holder) =>
      [name(holder.owner), holder.heldFor ? lasted(seconds(holder.heldFor)) : "–", lasted(seconds(holder.ttl)), holder.token])),
    queue.length > 0 && table("queue", "Who waits, the next one first", ["Owner", "State"], queue.slice(0, shown).map((waiter) => [name(waiter.owner), waiter.away ? "has to come back" : "waits"])),
    held && h("button", { type: "button", onclick: async () => {
      const reason = await ask("Release the lock by force?", "Its holder does not hear of it, and perhaps still works. What it writes under its token is refused. Make sure that it has stopped.", "Release", [{ label: "Reason, for the log ", maxlength: 200 }]);
      if (reason) await act(() => change("LockService/ForceRelease", { key, reason: reason[0] }), "Released");
    } }, "Release by force"),
  ];
}

function pretty(json) {
  try {
    return JSON.stringify(exact(json), null, 2);
  } catch {
    return json;
  }
}

function grainState({ kind, key }, state, act) {
  return [
    h("pre", { tabindex: 0 }, pretty(state ?? "").split("\n").map((line) => [name(line), "\n"])),
    h("form", { onsubmit: submitted(async (form) => {
      const method = form.get("method").trim();
      await act(async () => {
        const reply = await changeGrain(kind, method, key, form.get("request").trim() ? exact(form.get("request")) : {});
        return `${method} answered ${JSON.stringify(reply)}`;
      });
    }) },
      h("label", {}, "Method ", h("input", { name: "method", required: true, autocapitalize: "off", spellcheck: "false" })),
      h("label", {}, "Request in JSON ", h("input", { name: "request", autocapitalize: "off", spellcheck: "false" })),
      h("button", {}, "Call")),
  ];
}

function mail({ kind, key, messages }, act) {
  const button = (title, method, id, explanation) => h("button", { type: "button", "aria-label": `${title} ${id}`, onclick: async () => {
    if (!explanation || (await ask(`${title} the message?`, explanation, title))) await act(() => changeGrain(kind, method, key, id), "Done");
  } }, title);
  return h("section", {}, h("h2", {}, "Messages"),
    table("messages", "What waits here, and what is on its way from here", ["Status", "From", "To", "Method", "Request", "When", "Why", "Orders"],
      messages.slice(0, shown).map((message) => [
        message.status, name(message.from), name(message.to), name(message.method), h("span", { class: "short" }, name(JSON.stringify(message.request ?? null))),
        message.due_at ? moment(Date.parse(message.due_at)) : "–", name(message.why ?? message.name ?? ""),
        ["failed", "refused"].includes(message.status) && [button("Retry", "$retry", message.id), button("Drop", "$drop", message.id, "It is deleted, and never delivered.")],
      ])));
}

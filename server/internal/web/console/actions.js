// The changes that the user asks for. One intention is one write, whatever happens to clicks and replies.
//
// A change has these fields:
//
//   title    names the change in a notice, such as "Deposit"
//   of       is what the change applies to, and its request; equal titles and values are the same intention
//   run      passes the change's write to its first argument, which returns the reply; returns the text of the result,
//            and throws if the reply says that the change was not made
//   confirm  optionally asks the user first; run also gets its result, and does not start without one
//   repeats  is true if it makes sense to apply the change twice, so that its notice offers that
//   starts   is true if the change only starts something that may still fail, so that its notice claims no success
//   reads    is true for a call that changes nothing, and whose outcome is therefore never unknown
//
// An action is a change that has begun. Its phase is running, unknown, done or failed. It belongs to the address at which
// it began, and is shown only there. In the first two phases, the tab stores its write and its idempotency key, so that even
// after a reload each attempt sends the same request.
import { QuernError } from "../quern.js";
import { exact, post } from "./api.js";
import { closest, h } from "./dom.js";
import { isRecord, lines, shorten } from "./fields.js";
import { errorText, name } from "./format.js";

const storageName = "quern-actions";

const longestText = 300; // characters of a notice that stays in view

const actions = new Map(exact(sessionStorage.getItem(storageName) ?? "[]").map((action) => [action.id, { ...action, phase: "unknown" }]));

const isOpen = ({ phase }) => ["running", "unknown"].includes(phase);

// The order of a request's members does not make it another intention.
const sorted = (_, value) => (isRecord(value) ? Object.fromEntries(Object.keys(value).sort().map((field) => [field, value[field]])) : value);

const idOf = ({ title, of }) => JSON.stringify([title, of], sorted);

export const newKey = () => `console-${Date.now()}-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;

// events has the event "change" whenever the notices change, and "end" if the data may have changed too.
export const events = new EventTarget();

function changed() {
  const open = [...actions.values()].filter((action) => isOpen(action) && !action.change?.reads);
  const stored = open.map(({ id, title, address, idempotencyKey, write }) => ({ id, title, address, idempotencyKey, write }));
  sessionStorage.setItem(storageName, JSON.stringify(stored));
  events.dispatchEvent(new Event("change"));
}

function forget(isObsolete) {
  for (const action of actions.values()) {
    if (isObsolete(action)) actions.delete(action.id);
  }
  changed();
}

// forgetEnded removes the actions whose outcome the user has seen, and forgetAll also the others.
export const forgetEnded = () => forget((action) => action.seen);
export const forgetAll = () => forget(() => true);

// act performs a change, and reports whether it has succeeded. If the outcome of an equal change is unknown, it retries that one.
export async function act(change) {
  const id = idOf(change);
  const earlier = actions.get(id);
  if (earlier) earlier.address = location.hash; // a key has several addresses
  if (earlier?.phase === "running") {
    changed();
    return false;
  }
  if (earlier?.phase === "unknown" && earlier.change) return attempt(earlier);
  const answer = await (change.confirm?.() ?? true);
  if (!answer) return false;
  const action = { change, answer, id, title: change.title, address: location.hash, idempotencyKey: newKey(), ...(earlier?.phase === "unknown" && earlier) };
  actions.set(id, action);
  return attempt(action);
}

// submit is like act for a form, which still holds its change after that has been applied. The form applies
// it again only after the user has edited that form, or has asked for a repetition.
export async function submit(form, change) {
  const earlier = actions.get(idOf(change));
  if (earlier?.phase !== "done" || earlier.edited) return act({ ...change, form });
  Object.assign(earlier, { change: { ...change, form }, resubmitted: true, address: location.hash });
  changed();
  return false;
}

addEventListener("input", ({ target }) => {
  const { form } = /** @type {HTMLInputElement} */ (target);
  for (const action of actions.values()) {
    if (action.phase === "done" && form && form === action.change?.form) action.edited = true;
  }
});

// The second click of a double click is no intention. It may even hit another button, if the first has changed the page.
addEventListener("click", (event) => {
  if (event.detail < 2 || !closest(event, "button:not([aria-pressed], th *)")) return;
  event.preventDefault();
  event.stopPropagation();
}, { capture: true });

// replyText describes a reply that the console cannot interpret.
export function replyText(title, reply) {
  const text = `${title} returned ${JSON.stringify(reply)}`;
  return text.length <= longestText ? text : `${title} returned\n${JSON.stringify(reply, null, 2)}`;
}

// run sends an action, and returns the text of its result. After a reload, an action has its write, but no change.
async function run(action) {
  const send = (write) => {
    action.write ??= write; // an equal change can have another request, such as one with a newer version
    changed();
    return post(action.write, action.idempotencyKey);
  };
  return action.change ? action.change.run(send, action.answer) : replyText(action.title, await send());
}

async function attempt(action) {
  const wasUnknown = action.phase === "unknown";
  action.phase = "running";
  forgetEnded();
  try {
    action.text = await run(action);
    action.phase = "done";
  } catch (error) {
    // Only a refusal, which is stored under the key, also answers for the earlier attempts.
    const mayHaveRun = error.outcome === "unknown" || (wasUnknown && error instanceof QuernError && error.reason !== "REFUSED");
    action.text = errorText(error);
    action.phase = mayHaveRun && !action.change?.reads ? "unknown" : "failed";
  }
  changed();
  events.dispatchEvent(new Event("end"));
  document.querySelector(".said pre")?.scrollIntoView({ block: "nearest" });
  return action.phase === "done";
}

const tones = { running: "busy", unknown: "warn", done: "good", failed: "bad" };

const toneOf = ({ phase, change }) => (phase === "done" && (!change || change.starts) ? "dim" : tones[phase]);

// message renders a result. A long one gets a box, with which its notice leaves the view of the page free.
function message(text) {
  if (text.length <= longestText) return name(text);
  const [first, ...rest] = text.split("\n");
  return first.length <= longestText ? [name(first), lines(rest.join("\n"))] : lines(text);
}

function content(action) {
  const { title, phase, text, write, change, resubmitted } = action;
  const button = (label, onclick) => h("button", { type: "button", onclick }, label);
  if (phase === "running") return h("div", {}, name(title), " is running …");
  if (phase === "unknown") {
    const mayRetry = Boolean(change || write);
    return [
      h("div", {}, h("strong", {}, name(title), " may have been applied. "),
        mayRetry ? "It is safe to try again: it is applied only once." : "It is safe to make the same change again.",
        write?.request !== undefined && h("small", {}, "Request: ", shorten(JSON.stringify(write.request))),
        text && h("small", {}, shorten(text))),
      mayRetry && button("Try again", () => attempt(action)),
      button("Dismiss", () => forget((other) => other === action)),
    ];
  }
  const hide = () => {
    action.address = undefined; // its form must still find it
    changed();
  };
  return [
    h("div", {}, message(text), resubmitted && h("small", {}, "This was already done, so it was not sent again.")),
    phase === "done" && change?.repeats && button("Do it again", () => act(change)),
    button("Dismiss", hide),
  ];
}

// notices returns the progress or the outcome of the actions that belong to the current address.
export function notices() {
  const own = [...actions.values()].filter(({ address }) => address === location.hash);
  for (const action of own) action.seen = !isOpen(action);
  return h("div", { role: "status", class: "said" }, own.map((action) =>
    h("div", { class: `notice ${toneOf(action)}`, "data-key": action.idempotencyKey + action.phase }, content(action))));
}

// The changes that the user asks for. One intention is one write, whatever happens to clicks and replies.
//
// A change has these fields:
//
//   title    names the change in a notice, such as "Deposit"
//   of       is what the change applies to, and its request; equal titles and values are the same intention
//   run      sends the change with the given idempotency key, and returns the text of the result
//   confirm  optionally asks the user first; run also gets its result, and does not start without one
//   repeats  is true if it makes sense to apply the change twice, so that its notice offers that
//   starts   is true if the change only starts something that may still fail, so that its notice claims no success
//   reads    is true for a call that changes nothing, and whose outcome is therefore never unknown
//
// An action is a change that has begun. Its phase is running, unknown, done or failed. It belongs to the address at which
// it began, and is shown only there. The tab stores the keys of the first two phases, so they survive a reload.
import { QuernError } from "../quern.js";
import { h } from "./dom.js";
import { errorText, name } from "./format.js";

const storageName = "quern-actions";

const actions = new Map(JSON.parse(sessionStorage.getItem(storageName) ?? "[]").map((action) => [action.id, { ...action, phase: "unknown" }]));

const isOpen = ({ phase }) => ["running", "unknown"].includes(phase);

const idOf = ({ title, of }) => JSON.stringify([title, of]);

const newKey = () => `console-${Date.now()}-${crypto.getRandomValues(new Uint32Array(4)).join("-")}`;

// events has the event "change" whenever the notices change, and "end" if the data may have changed too.
export const events = new EventTarget();

function changed() {
  const open = [...actions.values()].filter((action) => isOpen(action) && !action.change?.reads);
  sessionStorage.setItem(storageName, JSON.stringify(open, ["id", "title", "address", "idempotencyKey"]));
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
  if (earlier?.phase === "unknown" && earlier.send) return attempt(earlier);
  const answer = await (change.confirm?.() ?? true);
  if (!answer) return false;
  const action = { change, id, title: change.title, address: location.hash, idempotencyKey: newKey(), ...(earlier?.phase === "unknown" && earlier) };
  action.send = () => change.run(action.idempotencyKey, answer);
  actions.set(id, action);
  return attempt(action);
}

// submit is like act for a form, which still holds its change after that has been applied. The form applies
// it again only after the user has edited it, or has asked for a repetition.
export async function submit(change) {
  const earlier = actions.get(idOf(change));
  if (earlier?.phase !== "done" || earlier.edited) return act(change);
  Object.assign(earlier, { resubmitted: true, address: location.hash });
  changed();
  return false;
}

addEventListener("input", () => actions.forEach((action) => (action.edited = action.phase === "done")));

// The second click of a double click is no intention. It may even hit another button, if the first has changed the page.
addEventListener("click", (event) => {
  if (event.detail < 2 || !event.target.closest("button:not([aria-pressed], th *)")) return;
  event.preventDefault();
  event.stopPropagation();
}, { capture: true });

const alreadyReceived = { phase: "done", tone: "dim", text: "The earlier attempt has reached the node, so this one has changed nothing. Check the result on this page." };

async function attempt(action) {
  const wasUnknown = action.phase === "unknown";
  action.phase = "running";
  forgetEnded();
  try {
    action.text = await action.send();
    action.phase = "done";
  } catch (error) {
    // Only a refusal, which is stored under the key, also answers for the earlier attempts.
    const mayHaveRun = error.outcome === "unknown" || (wasUnknown && error instanceof QuernError && error.reason !== "REFUSED");
    action.text = errorText(error);
    action.phase = mayHaveRun && !action.change.reads ? "unknown" : "failed";
    // After a reload, an equal change can have another request, such as one with a newer version.
    if (wasUnknown && error.reason === "ID_REUSED") Object.assign(action, alreadyReceived);
  }
  changed();
  events.dispatchEvent(new Event("end"));
  return action.phase === "done";
}

const tones = { running: "busy", unknown: "warn", done: "good", failed: "bad" };

const toneOf = ({ phase, change, tone }) => tone ?? (phase === "done" && change.starts ? "dim" : tones[phase]);

function content(action) {
  const { title, phase, text, send, change, resubmitted } = action;
  const button = (label, onclick) => h("button", { type: "button", onclick }, label);
  if (phase === "running") return h("div", {}, name(title), " is running …");
  if (phase === "failed") return h("div", {}, name(text));
  if (phase === "done") {
    const note = resubmitted && h("small", {}, "This was already done, so it was not sent again.");
    return [h("div", {}, name(text), note), change.repeats && button("Do it again", () => act(change))];
  }
  return [
    h("div", {}, h("strong", {}, name(title), " may have been applied. "),
      send ? "It is safe to try again: it is applied only once." : "It is safe to enter the same change again: it is applied only once.",
      text && h("small", {}, name(text))),
    send && button("Try again", () => attempt(action)),
    button("Dismiss", () => forget((other) => other === action)),
  ];
}

// notices returns the progress or the outcome of the actions that belong to the current address.
export function notices() {
  const own = [...actions.values()].filter(({ address }) => address === location.hash);
  for (const action of own) action.seen = !isOpen(action);
  return h("div", { role: "status", class: "said" }, own.map((action) =>
    h("div", { class: `notice ${toneOf(action)}`, "data-key": action.idempotencyKey + action.phase }, content(action))));
}

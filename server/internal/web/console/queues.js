// The list of the queues. The address may have kind, prefix and after.
import { isDenied } from "./api.js";
import { h, noCard, numeric, table } from "./dom.js";
import { hashOf, keyLink, lasted, name } from "./format.js";
import { namesOfType } from "./library.js";
import { amount, badge, cardTitle, heading, noKinds, pager, prefixForm, unavailable } from "./parts.js";
import { polled } from "./polled.js";
import { statesByKey } from "./search.js";

const shown = 100; // queues on a page
const shownOfEach = 10; // on the page of all kinds
const shownInOverview = 6; // kinds

const queuesHash = (fields) => hashOf("/queues", fields);

const pageOf = ({ kind, prefix = "", after = "" }, show) =>
  polled(["queues", kind, prefix, after], (signal) => statesByKey({ kind, prefix, after }, shown, signal), show);

// status returns the badge for the state of a queue.
export function status({ Paused, Dead, Failing, Running, Waiting }) {
  if (Paused) return badge("warn", "Paused");
  if (Dead) return badge("bad", "Has dead jobs");
  if (Failing) return badge("warn", "Retrying");
  return Running ? badge("busy", "Working") : badge("dim", Waiting ? "Waiting" : "Idle");
}

// longestWait returns how long the oldest job that is due has been waiting in any of the queues.
export function longestWait(states) {
  const times = states.map(({ Oldest }) => Oldest).filter(Boolean);
  return times.length > 0 && lasted(Math.max(0, Date.now() / 1000 - Math.min(...times)));
}

const totalColumns = numeric("Longest wait", "Waiting", "Running", "Dead");

// totals returns the cells of totalColumns. If there are more queues than these, it marks the numbers as lower bounds.
function totals(states, more) {
  const sum = (field, tone) => amount(states.reduce((n, state) => n + (state[field] ?? 0), 0), tone, more && "+");
  return [!more && longestWait(states), sum("Waiting"), sum("Running"), sum("Dead", "bad")];
}

// queuesCard returns the overview's card, with a row for each of the first kinds that the user may read.
export function queuesCard(declared, show) {
  const kinds = namesOfType(declared, "queue").slice(0, shownInOverview);
  const pages = kinds.map((kind) => ({ kind, ...pageOf({ kind }, show) })).filter(({ error }) => !isDenied(error));
  if (pages.length === 0) return noCard();
  const error = pages.find((page) => page.error)?.error;
  return h("section", {}, cardTitle("Queues", h("a", { href: "#/queues" }, "All queues")),
    table("queues", "", ["Kind", ...totalColumns], pages.map(({ kind, value }) =>
      [h("a", { href: queuesHash({ kind }) }, name(kind)), ...(value ? totals(value.rows.map(({ state }) => state), value.next) : [])])),
    error && unavailable(error));
}

function list(kind, { value, error }, most) {
  if (!value) return unavailable(error);
  if (value.rows.length === 0) return h("p", { class: "dim" }, "No queues found. A queue appears with its first job, and disappears when it is idle.");
  return table(`queues-${kind}`, "", ["Queue", "Status", ...totalColumns],
    value.rows.slice(0, most).map(({ key, state }) => [keyLink(kind, key), status(state), ...totals([state])]));
}

function queuesOf(filter, show) {
  const { kind, prefix, after } = filter;
  const page = pageOf(filter, show);
  return [
    heading(name(kind), { trail: [h("a", { href: "#/queues" }, "Queues")], actions: prefixForm(prefix, (text) => queuesHash({ kind, prefix: text })) }),
    h("section", {}, list(kind, page, shown),
      pager(page.value?.next && queuesHash({ ...filter, after: page.value.next }), after && queuesHash({ kind, prefix }))),
  ];
}

export function queues(of, declared, show) {
  const filter = Object.fromEntries(["kind", "prefix", "after"].map((field) => [field, of.get(field) ?? ""]));
  if (filter.kind) return queuesOf(filter, show);
  const kinds = namesOfType(declared, "queue");
  if (kinds.length === 0) return [heading("Queues"), h("section", {}, noKinds("queue"))];
  return [
    heading("Queues", { note: "Each key of a kind is a queue of its own. Open one to see its jobs." }),
    kinds.map((kind) => {
      const page = pageOf({ kind }, show);
      const isPartial = page.error || page.value?.rows.length > shownOfEach;
      return h("section", {},
        cardTitle(name(kind), isPartial && h("a", { href: queuesHash({ kind }) }, "All queues of ", name(kind))),
        list(kind, page, shownOfEach));
    }),
  ];
}

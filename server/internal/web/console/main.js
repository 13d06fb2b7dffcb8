// The console's entry point: it selects the view and keeps it up to date.
import { activity, call, isDenied, signIn, signedIn } from "./api.js";
import { draw } from "./charts.js";
import { ask, h, patch } from "./dom.js";
import { clock, name } from "./format.js";
import { directory, grains, successor } from "./grains.js";
import * as past from "./history.js";
import * as keys from "./keys.js";
import { countGrains, kinds } from "./kinds.js";
import * as messages from "./messages.js";
import * as nodes from "./nodes.js";
import { overview } from "./overview.js";
import * as search from "./search.js";

const every = 2000; // milliseconds
const view = document.getElementById("view");
const away = document.getElementById("away");
const sign = document.getElementById("sign");

// The state of the page. answer is the node's latest activity report, declared its kinds and their
// methods, denied an authorization error, read the key being viewed, found the latest search results,
// page a page of stuck messages or of past states, sizes the number of grains of each kind,
// and said the result of the latest action.
const unknown = { answer: undefined, declared: undefined, denied: undefined, read: undefined, found: undefined, page: undefined, sizes: undefined, said: undefined };
const known = { ...unknown };

// visits counts the changes of the address and of the user. A response to an earlier visit is ignored.
let visits = 0;

// These views read their page once, instead of polling.
const paged = { "/messages": messages, "/history": past };

const route = () => {
  const [path, ...query] = (location.hash.slice(1) || "/").split("?");
  const of = new URLSearchParams(query.join("?"));
  if (path !== "/index") return { path, of };
  history.replaceState(null, "", successor(of));
  return route();
};

function show() {
  const { path, of } = route();
  const { answer, declared = [], denied, read, found, page, said } = known;
  const loaded = page?.query === String(of) ? page : undefined;
  const parts = [h("p", { role: "status", class: said?.bad ? "said bad" : "said" }, said?.text && name(said.text))];
  if (path === "/key") {
    const [kind, key] = [of.get("kind") ?? "", of.get("key") ?? ""];
    parts.push(keys.key(read?.kind === kind && read.key === key ? read : { kind, key }, declared, act, Number(of.get("before"))));
  } else if (path === "/keys") {
    const results = found?.query === String(of) ? found.results : undefined;
    parts.push(directory(of.size > 0 ? [] : declared), keys.search(of, results, keys.kindsOf(answer, declared), declared));
  } else if (path === "/grains") {
    parts.push(known.declared ? grains(of, declared, show) : h("p", {}, "Loading …"));
  } else if (path === "/history") {
    parts.push(past.history(of, loaded, reload));
  } else if (path === "/messages") {
    parts.push(messages.messages(of, loaded, declared, { act, reload, show }));
  } else if (denied && path === "/" && declared.length > 0) {
    parts.push(directory(declared, "h1"), h("p", { class: "dim" }, "The status of the nodes needs the right ", h("code", {}, "operate"), "."));
  } else if (denied) {
    parts.push(h("section", {}, h("h1", {}, signedIn() ? "Access denied" : "Sign in to see this page"),
      h("p", {}, denied), h("p", {}, "Viewing the status of the nodes requires the ", h("code", {}, "operate"), " right. You can still search for keys that you may read.")),
    directory(declared));
  } else if (answer) {
    parts.push(path === "/nodes" ? nodes.nodes(answer, act, show) : path === "/kinds" ? kinds(answer, declared, known.sizes, show) : overview(answer, show));
  } else {
    parts.push(h("p", {}, "Loading …"));
  }
  patch(view, parts);
  if (answer && !denied) draw(answer.points);
  frame(path);
}

// frame updates the header and the title of the page.
function frame(path) {
  for (const link of document.querySelectorAll("nav a")) {
    const here = link.hash === `#${path}` || (link.hash === "#/keys" && ["/key", "/grains", "/history"].includes(path));
    if (here) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  sign.textContent = signedIn() ? "Sign out" : "Sign in";
  const { answer } = known;
  if (answer?.status.cluster) patch(document.getElementById("cluster"), name(answer.status.cluster));
  const urgent = answer?.findings.filter((finding) => finding.urgent).length ?? 0;
  document.title = `${away.textContent ? "? " : urgent ? `${urgent}! ` : ""}${answer?.status.cluster || "Quern"}`;
}

// act performs a change, shows the result, and reports whether it succeeded.
async function act(change, done) {
  try {
    const result = await change();
    known.said = { text: done ?? result };
  } catch (error) {
    known.said = { text: error.message, bad: true };
  }
  const succeeded = !known.said.bad;
  await refresh();
  view.querySelector(".said").scrollIntoView({ block: "nearest" });
  return succeeded;
}

// refresh fetches the data for the current view and redraws it.
async function refresh() {
  const began = visits;
  const learn = (facts) => began === visits && Object.assign(known, facts);
  try {
    await fetchView(route(), learn);
    learn({ denied: undefined });
    away.textContent = "";
  } catch (error) {
    if (isDenied(error)) {
      learn({ denied: error.message, declared: known.declared ?? (await declaredKinds().catch(() => undefined)) });
      away.textContent = "";
    } else if (!away.textContent) {
      known.declared = undefined; // the node may come back with another program
      away.textContent = `The node has not responded since ${clock(Date.now())} (${error.message}). This page shows its last response. ` +
        "Try another node's console, and check this node's process.";
    }
  }
  show();
}

// fetchView passes the data that a view lacks to learn. The list of grains sends its own requests.
async function fetchView({ path, of }, learn) {
  let { declared } = known;
  if (!declared && ["/key", "/keys", "/grains", "/kinds", "/messages"].includes(path)) {
    declared = await declaredKinds();
    learn({ declared });
  }
  if (path === "/key") {
    learn({ read: await keys.read(of.get("kind") ?? "", of.get("key") ?? "", keys.pageOf(of), declared) });
  } else if (path === "/keys") {
    if (!known.answer) learn({ answer: await activity().catch(() => undefined) }); // for the kinds that only other nodes serve
    if (known.found?.query !== String(of)) learn({ found: await keys.find(of, keys.kindsOf(known.answer, declared)) });
  } else if (path in paged) {
    if (known.page?.query !== String(of)) learn({ page: await paged[path].read(of) });
  } else if (path !== "/grains") {
    learn({ answer: { ...(await activity()), asked: Date.now() } });
    if (path === "/kinds" && !known.sizes) learn({ sizes: await countGrains(declared) });
  }
}

// declaredKinds returns the kinds and methods that the user may see.
async function declaredKinds() {
  try {
    return (await call("KindService/List", {})).kinds;
  } catch (error) {
    if (isDenied(error)) return [];
    throw error;
  }
}

// reload reads the page of messages or states again.
function reload() {
  known.page = undefined;
  show();
  return refresh();
}

// follow polls the node, one request at a time, while the page is visible.
async function follow() {
  for (;;) {
    if (!document.hidden) await refresh();
    await new Promise((resolve) => setTimeout(resolve, every));
  }
}

// A view may have an element with the attribute data-start, which has what the link was about, and gets the focus.
addEventListener("hashchange", async () => {
  visits++;
  if (route().path !== "/grains") search.forget();
  Object.assign(known, { said: undefined, page: undefined, sizes: undefined });
  keys.forgetDraft();
  show();
  view.focus();
  scrollTo(0, 0);
  await refresh();
  if (document.activeElement === view) view.querySelector("[data-start]")?.focus();
});

document.getElementById("search").addEventListener("submit", (event) => {
  event.preventDefault();
  known.found = undefined;
  const hash = `#/keys?${new URLSearchParams({ text: new FormData(event.target).get("text") })}`;
  if (location.hash === hash) refresh();
  else location.hash = hash;
});

addEventListener("keyup", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest("input, select, textarea, dialog")) return;
  document.querySelector("#search input").focus();
});

sign.addEventListener("click", async () => {
  if (signedIn()) {
    signIn("");
  } else {
    const fields = await ask("Sign in", "The token is kept only in this tab, until you close it.", "Sign in", [{ label: "Token ", type: "password", autocomplete: "off" }]);
    if (!fields) return;
    signIn(fields[0]);
  }
  visits++;
  Object.assign(known, unknown);
  search.forget();
  past.forget();
  show();
  refresh();
});

follow();

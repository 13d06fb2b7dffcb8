// The console's entry point: it selects the view and draws it. The views get their data from polled.js.
import * as access from "./access.js";
import * as actions from "./actions.js";
import { activity, call, isDenied, signOut, signedIn } from "./api.js";
import { draw } from "./charts.js";
import { closest, h, patch, submitted } from "./dom.js";
import { dateText, hashOf, name } from "./format.js";
import { directory, grains, successor } from "./grains.js";
import * as past from "./history.js";
import * as keys from "./keys.js";
import { kinds } from "./kinds.js";
import { kindNamed, namesOfType, typeOf } from "./library.js";
import { messages } from "./messages.js";
import { nodes } from "./nodes.js";
import { overview } from "./overview.js";
import { heading, signInButton, unavailable } from "./parts.js";
import * as queries from "./polled.js";
import { queues } from "./queues.js";
import * as search from "./search.js";
import { workflows } from "./workflows.js";

// These are the pauses between two reads, in milliseconds. Every page reads the kinds, and so notices an outage,
// another program and a change of the user's rights. A page with stored data needs the report only for its header.
const kindsEvery = 4000;
const headerEvery = 30000;

// A report's verdicts are withdrawn this many milliseconds after it was requested. If a node hangs, a report takes 2 s.
const verdictsLast = 8000;

const [view, away, sign, user] = ["view", "away", "sign", "user"].map((id) => document.getElementById(id));
const searchForm = document.forms.namedItem("search");

// These views show stored data. All others show the activity report, which needs the right operate.
const dataPaths = ["/key", "/keys", "/grains", "/history", "/messages", "/workflows", "/queues"];

const typeIn = (of, declared) => typeOf(kindNamed(declared, of.get("kind")));

// redirect returns the address that replaces the given one, if any.
function redirect(path, of, declared) {
  if (path === "/index") return successor(of);
  const isPlainList = path === "/grains" && [...of.keys()].every((field) => ["kind", "prefix"].includes(field));
  return isPlainList && typeIn(of, declared) !== "grain" && hashOf(`/${typeIn(of, declared)}s`, Object.fromEntries(of));
}

function route(declared) {
  const [path, ...query] = (location.hash.slice(1) || "/").split("?");
  const of = new URLSearchParams(query.join("?"));
  const other = redirect(path, of, declared);
  if (!other) return { path, of };
  history.replaceState(null, "", other);
  return route(declared);
}

let rights; // as JSON

// readKinds returns the result of the query for the kinds and the user. If the user's rights have changed, everything is read again.
function readKinds() {
  const listed = queries.polled("kinds", () => call("KindService/List", {}), show, { every: kindsEvery, awaitsRights: true });
  const caller = isDenied(listed.error) ? { enforced: true, rights: [] } : listed.value?.caller;
  access.setCaller(caller);
  const latest = caller && JSON.stringify(caller);
  if (rights && latest && rights !== latest) reload();
  rights = latest;
  return listed;
}

let withdrawal; // the timer that draws the page when the report is no longer current

// readReport does not wait for the kinds, which a node in trouble may not list.
function readReport(every) {
  clearTimeout(withdrawal);
  if (!access.mayOperate()) return {};
  const result = queries.polled("report", async () => ({ asked: Date.now(), ...(await activity()) }), show, { every });
  if (!result.value) return result;
  const left = result.value.asked + verdictsLast - Date.now();
  if (left > 0) withdrawal = setTimeout(show, left);
  return { value: { ...result.value, isCurrent: left > 0 } };
}

let hasArrived = false; // the address has changed, and the view's start has not got the focus yet

function show() {
  const listed = readKinds();
  const { path, of } = route(listed.value?.kinds ?? []);
  const hasData = dataPaths.includes(path);
  const report = readReport(hasData ? headerEvery : queries.shortestPause);
  if (path !== "/grains") search.forget();
  patch(view, actions.notices(),
    isDenied(listed.error) ? gate(listed.error) : hasData ? dataView(path, of, listed, report) : activityView(path, listed, report));
  queries.sweep();
  if (report.value) draw(report.value.points);
  frame(path, of, listed, report);

  // A view may have an element with the attribute data-start, which has what the link was about.
  const start = hasArrived && document.activeElement === view && view.querySelector("[data-start]");
  if (!(start instanceof HTMLElement)) return;
  hasArrived = false;
  start.focus();
  if (start.matches("section")) start.scrollIntoView();
}

// gate replaces every view for a user who may see nothing.
function gate({ status, message }) {
  const [title, text] = !signedIn() ? ["Sign in to see this page", "This node shows its data only to the users in its access file. Your operator can give you a token."] :
    status === 401 ? ["Your token is not valid", [name(`The node says: ${message}.`), " Sign in with another one."]] :
    ["Access denied", "Your user has no right to read data or to operate the cluster."];
  return h("section", {}, h("div", { class: "empty" }, h("h1", {}, title), h("p", {}, text), signInButton()));
}

function dataView(path, of, { value, error }, report) {
  if (!value) return unavailable(error);
  const { kinds: declared, history: hasHistory } = value;
  switch (path) {
    case "/key": return keys.key(of, declared, hasHistory, show);
    case "/keys": return keys.search(of, keys.kindsOf(report.value, declared), declared, show);
    case "/grains": return grains(of, declared, hasHistory, show);
    case "/history": return past.history(of, show);
    case "/messages": return messages(of, declared, show);
    case "/workflows": return workflows(of, declared, show);
    default: return queues(of, declared, show);
  }
}

function activityView(path, listed, { value, error }) {
  const declared = listed.value?.kinds;
  if (!access.mayOperate()) {
    const note = ["The status of the nodes needs the right ", h("code", {}, "operate"), ". You can ", h("a", { href: "#/keys" }, "browse the keys"), " that you may read."];
    if (path === "/") return declared.length > 0 ? [heading("Overview", { note }), directory(declared)] : keys.search(new URLSearchParams(), keys.builtIn, [], show);
    return [
      h("section", {}, h("div", { class: "empty" },
        h("h1", {}, signedIn() ? "Access denied" : "Sign in to see this page"), h("p", {}, note), !signedIn() && signInButton())),
      directory(declared),
    ];
  }
  if (!value) return unavailable(declared || !isDenied(error) ? error : undefined); // the kinds will explain a denial
  if (path === "/nodes") return nodes(value, show);
  return path === "/kinds" ? kinds(value, declared ?? [], show) : overview(value, declared, show);
}

// frame updates the header and the title of the page. The header offers only the views that apply.
function frame(path, of, listed, { value: report }) {
  const { kinds: declared = [], caller } = listed.value ?? {};
  const hasKinds = keys.kindsOf(report, declared).length > keys.builtIn.length;
  const applies = {
    "#/workflows": namesOfType(declared, "workflow").length > 0,
    "#/queues": namesOfType(declared, "queue").length > 0,
    "#/kinds": hasKinds && access.mayOperate(),
    "#/messages": hasKinds,
    "#/nodes": access.mayOperate(),
  };
  const list = typeIn(of, declared) === "grain" ? "#/keys" : `#/${typeIn(of, declared)}s`;
  const here = ["/key", "/grains", "/history"].includes(path) ? list : `#${path}`;
  for (const link of document.querySelector("nav").querySelectorAll("a")) {
    link.ariaCurrent = link.hash === here ? "page" : null;
    link.hidden = link.hash !== here && applies[link.hash] === false;
  }
  patch(user, caller?.user && [h("small", {}, "Signed in as "), name(caller.user)]);
  sign.textContent = signedIn() ? "Sign out" : "Sign in";
  sign.parentElement.hidden = !signedIn() && !caller && !isDenied(listed.error);

  const outage = queries.outage();
  patch(away, outage && [
    h("strong", {}, "This page is out of date. "), `The node has not delivered its data since ${dateText(outage.since)} (`, name(outage.error.message),
    "). The page keeps trying. If that lasts, open another node's console, and check this node's process.",
  ]);
  patch(document.getElementById("cluster"), name(report?.status.cluster || "Quern"));
  const urgent = report?.findings.filter((finding) => finding.urgent).length ?? 0;
  document.title = `${outage ? "? " : urgent ? `${urgent}! ` : ""}${report?.status.cluster || "Quern"}`;
}

// reload makes the next drawing read everything again.
function reload() {
  queries.expire();
  search.forget();
}

actions.events.addEventListener("change", show);
actions.events.addEventListener("end", () => {
  queries.expire();
  show();
});

addEventListener("hashchange", () => {
  keys.forgetDraft();
  view.focus();
  scrollTo(0, 0);
  hasArrived = true;
  actions.forgetEnded();
});

// go opens an address, or reads it again if it is the current one.
function go(hash) {
  if (hash === location.hash) {
    reload();
    show();
  }
  location.hash = hash;
}

addEventListener("click", (event) => closest(event, "a[href^='#']")?.hash === location.hash && go(location.hash));

searchForm.addEventListener("submit", submitted((form) => go(`#/keys?${new URLSearchParams({ text: form.get("text").trim() })}`)));

addEventListener("keyup", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || closest(event, "input, select, textarea, dialog")) return;
  searchForm.querySelector("input").focus();
});

// forgetData leaves nothing of what the previous user has seen or typed.
function forgetData() {
  queries.forget();
  search.forget();
  keys.forgetDraft();
  keys.forgetCall();
  searchForm.reset();
  view.replaceChildren();
}

access.events.addEventListener("change", () => {
  forgetData();
  actions.forgetEnded();
});

sign.addEventListener("click", () => {
  if (!signedIn()) return access.askForToken();
  signOut();
  forgetData();
  actions.forgetAll();
});

show();

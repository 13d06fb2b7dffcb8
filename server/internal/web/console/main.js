// The console's entry point: it selects the view and keeps it up to date.
import * as actions from "./actions.js";
import { activity, call, isDenied, signIn, signedIn, wasDenied } from "./api.js";
import { draw } from "./charts.js";
import { ask, h, patch } from "./dom.js";
import { dateText, hashOf, name } from "./format.js";
import { directory, grains, successor } from "./grains.js";
import * as past from "./history.js";
import * as keys from "./keys.js";
import { countKinds, kinds } from "./kinds.js";
import { kindNamed, namesOfType, typeOf } from "./library.js";
import * as messages from "./messages.js";
import * as nodes from "./nodes.js";
import { overview } from "./overview.js";
import { heading, unavailable } from "./parts.js";
import * as polled from "./polled.js";
import { queues } from "./queues.js";
import * as search from "./search.js";
import { workflows } from "./workflows.js";

const every = 2000; // milliseconds
const view = document.getElementById("view");
const away = document.getElementById("away");
const sign = document.getElementById("sign");

// The state of the page. answer is the node's latest activity report, declared its kinds and their
// methods, denied the reason why the user may not see that report, read the key being viewed, found the
// latest search results, page a page of stuck messages or of past states, and sizes the number of grains of
// each kind.
const unknown = { answer: undefined, declared: undefined, denied: undefined, read: undefined, found: undefined, page: undefined, sizes: undefined };
const known = { ...unknown };

// visits counts the changes of the address and of the user. A response to an earlier visit is ignored.
let visits = 0;

// These views read their page once, instead of polling.
const paged = { "/messages": messages, "/history": past };

// These views show stored data. All others show the activity report, which needs the right operate.
const dataPaths = ["/key", "/keys", "/grains", "/history", "/messages", "/workflows", "/queues"];

const typeIn = (of) => typeOf(kindNamed(known.declared ?? [], of.get("kind")));

// redirect returns the address that replaces the given one, if any.
function redirect(path, of) {
  if (path === "/index") return successor(of);
  const isPlainList = path === "/grains" && [...of.keys()].every((field) => ["kind", "prefix"].includes(field));
  return isPlainList && typeIn(of) !== "grain" && hashOf(`/${typeIn(of)}s`, Object.fromEntries(of));
}

function route() {
  const [path, ...query] = (location.hash.slice(1) || "/").split("?");
  const of = new URLSearchParams(query.join("?"));
  const other = redirect(path, of);
  if (!other) return { path, of };
  history.replaceState(null, "", other);
  return route();
}

function show() {
  const { path, of } = route();
  const { answer, denied } = known;
  patch(view,
    actions.notices(),
    dataPaths.includes(path) ? dataView(path, of) : activityView(path));
  if (answer && !denied) draw(answer.points);
  frame(path, of);
}

function dataView(path, of) {
  const { answer, declared, denied, read, found, page } = known;
  if (!declared) return unavailable();
  const current = (result) => (result?.query === String(of) ? result : undefined);
  // Only the activity report says whether backups are continuous, so a user without it gets the links in any case.
  const hasHistory = Boolean(denied || answer?.status.nodes.some(({ backups }) => backups?.lagSeconds !== undefined));
  switch (path) {
    case "/key": return keys.key(of, current(read) ?? {}, declared, hasHistory);
    case "/keys": return keys.search(of, current(found)?.results, declared);
    case "/grains": return grains(of, declared, hasHistory, show);
    case "/history": return past.history(of, current(page), reload);
    case "/messages": return messages.messages(of, current(page), declared, { reload, show });
    case "/workflows": return workflows(of, declared, show);
    default: return queues(of, declared, show);
  }
}

function activityView(path) {
  const { answer, declared = [], denied, sizes } = known;
  if (denied) {
    const note = ["The status of the nodes needs the right ", h("code", {}, "operate"), ". You can search for the keys that you may read."];
    if (path === "/" && declared.length > 0) return [heading("Overview", { note }), directory(declared)];
    return [
      h("section", {}, h("div", { class: "empty" },
        h("h1", {}, signedIn() ? "Access denied" : "Sign in to see this page"),
        h("p", {}, note),
        signedIn() ? h("p", {}, name(denied)) : h("button", { type: "button", class: "strong", onclick: changeUser }, "Sign in"))),
      directory(declared),
    ];
  }
  if (!answer) return unavailable();
  if (path === "/nodes") return nodes.nodes(answer, show);
  return path === "/kinds" ? kinds(answer, declared, sizes, show) : overview(answer, known.declared, show);
}

// frame updates the header and the title of the page. The header offers only the views that apply.
function frame(path, of) {
  const { answer, declared = [], denied } = known;
  const hasKinds = keys.kindsOf(answer, declared).length > keys.builtIn.length;
  const applies = {
    "#/workflows": namesOfType(declared, "workflow").length > 0,
    "#/queues": namesOfType(declared, "queue").length > 0,
    "#/kinds": hasKinds && !denied,
    "#/messages": hasKinds,
    "#/nodes": !denied,
  };
  const list = typeIn(of) === "grain" ? "#/keys" : `#/${typeIn(of)}s`;
  const here = ["/key", "/grains", "/history"].includes(path) ? list : `#${path}`;
  for (const link of document.querySelectorAll("nav a")) {
    link.ariaCurrent = link.hash === here ? "page" : null;
    link.hidden = link.hash !== here && applies[link.hash] === false;
  }
  sign.textContent = signedIn() ? "Sign out" : "Sign in";
  sign.hidden = !signedIn() && !wasDenied && !answer?.status.nodes.some(({ access }) => access);
  if (answer?.status.cluster) patch(document.getElementById("cluster"), name(answer.status.cluster));
  const urgent = answer?.findings.filter((finding) => finding.urgent).length ?? 0;
  document.title = `${away.textContent ? "? " : urgent ? `${urgent}! ` : ""}${answer?.status.cluster || "Quern"}`;
}

actions.events.addEventListener("change", show);
actions.events.addEventListener("end", () => {
  polled.forget();
  known.page = undefined;
  refresh();
});

// refresh fetches the data for the current view and redraws it.
async function refresh() {
  const began = visits;
  const learn = (facts) => began === visits && Object.assign(known, facts);
  try {
    await (dataPaths.includes(route().path) ? fetchData(learn) : fetchActivity(learn));
    away.textContent = "";
  } catch (error) {
    if (!away.textContent) {
      away.textContent = `The node has not responded since ${dateText(Date.now())} (${error.message}). This page shows its last response. ` +
        "Try another node's console, and check this node's process.";
    }
  }
  show();
}

// The kinds are read again now and then, because the node may have restarted with another program.
const kindsEvery = 15000; // milliseconds
let kindsReadAt = 0;

const lacksKinds = () => !known.declared || away.textContent !== "" || Date.now() - kindsReadAt > kindsEvery;

// readReport returns the activity report, or the reason why the user may not see it.
async function readReport() {
  try {
    return { answer: { ...(await activity()), asked: Date.now() }, denied: undefined };
  } catch (error) {
    if (isDenied(error)) return { denied: error.message };
    throw error;
  }
}

// fetchActivity passes the activity report to learn. The report does not wait for the kinds, which a node in trouble may not list.
async function fetchActivity(learn) {
  const listed = lacksKinds() && declaredKinds().then((declared) => learn({ declared })).then(show, () => {});
  learn(await readReport());
  if (route().path !== "/kinds" || known.sizes || known.denied) return;
  await listed;
  if (!known.declared) return;
  const sizes = new Map();
  learn({ sizes });
  countKinds(known.declared, sizes, () => known.sizes === sizes, show); // the view keeps refreshing meanwhile
}

// fetchData passes the data that a view lacks to learn. The lists of grains, runs and queues send their own requests.
async function fetchData(learn) {
  const { path, of } = route();
  const reported = !known.answer && !known.denied && readReport().then(learn).then(show, () => {}); // for the header
  let { declared } = known;
  if (lacksKinds()) {
    declared = await declaredKinds();
    learn({ declared });
    show();
  }
  if (path === "/key") {
    learn({ read: await keys.read(of, declared) });
  } else if (path === "/keys" && known.found?.query !== String(of)) {
    await reported; // for the kinds that only other nodes serve
    learn({ found: await keys.find(of, keys.kindsOf(known.answer, declared)) });
  } else if (path in paged && known.page?.query !== String(of)) {
    learn({ page: await paged[path].read(of) });
  }
}

// declaredKinds returns the kinds and methods that the user may see.
async function declaredKinds() {
  kindsReadAt = Date.now();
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
  Object.assign(known, { page: undefined, sizes: undefined });
  keys.forgetDraft();
  actions.forgetEnded();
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

async function changeUser() {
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
  polled.forget();
  actions.forgetAll();
  refresh();
}

sign.addEventListener("click", changeUser);

follow();

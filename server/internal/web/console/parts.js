// The elements that the views share.
import { askForToken, isRestricted } from "./access.js";
import { isDenied, signedIn } from "./api.js";
import { h, submitted } from "./dom.js";
import { count, errorText, name } from "./format.js";

// heading returns the top of a view. trail has the links to the views above it.
/** @type {(title: any, parts?: { trail?: any[], status?: any, note?: any, actions?: any }) => HTMLElement} */
export const heading = (title, { trail = [], status, note, actions } = {}) =>
  h("div", { class: "heading" },
    h("div", {},
      h("div", { class: "trail" }, trail),
      h("div", { class: "title" }, h("h1", {}, title), status),
      h("p", { class: "dim" }, note)),
    h("div", { class: "toggles" }, actions));

// cardTitle returns the top of a card, with links or controls at its end.
export const cardTitle = (title, ...more) => h("div", { class: "card-title" }, h("h2", {}, title), h("div", { class: "toggles" }, more));

// badge shows a status. The tone is good, warn, bad, busy or dim.
export const badge = (tone, text) => h("span", { class: `badge ${tone}` }, text);

// empty explains why a view has nothing to show.
export const empty = (title, ...text) => h("div", { class: "empty" }, h("h2", {}, title), h("p", {}, text));

// facts shows pairs of a title and a value side by side, except those without a value.
export const facts = (...pairs) => h("dl", { class: "facts" },
  pairs.filter(([, value]) => value).map(([title, value]) => h("div", {}, h("dt", {}, title), h("dd", {}, value))));

// amount shows a number in the given tone, or dimmed if it is zero.
export const amount = (n, tone, suffix) => h("span", { class: Number(n) ? tone : "dim" }, count(n), suffix);

// meter shows a share between 0 and 1, beside the number that it illustrates.
export const meter = (share) => h("span", { class: "meter" }, h("span", { style: `width: ${Math.min(100, 100 * share || 0)}%` }));

// pager returns the links to the next and the first page. It omits a link whose address is not set.
export const pager = (next, first) => Boolean(next || first) &&
  h("p", { class: "links" }, next && h("a", { href: next }, "Next page"), first && h("a", { href: first }, "First page"));

// prefixForm returns a form that leads to the address that hashOf returns for a prefix.
export const prefixForm = (prefix, hashOf) =>
  h("form", { "data-key": hashOf(prefix), onsubmit: submitted((form) => (location.hash = hashOf(form.get("prefix").trim()))) },
    h("input", {
      name: "prefix", value: prefix, placeholder: "Key starts with", "aria-label": "Key starts with",
      autocomplete: "off", autocapitalize: "off", spellcheck: "false", dir: "auto",
    }),
    h("button", {}, "Search"));

export const signInButton = () => h("button", { type: "button", class: "strong", onclick: askForToken }, "Sign in");

// noKinds explains why a view has no workflows or no queues.
export const noKinds = (type) => (!isRestricted() ? empty(`No ${type}s`, `This node serves no ${type}.`) :
  empty(`You may not read any ${type}`, `The node shows a ${type} only to users who have the right to read it. `, !signedIn() && signInButton()));

// unavailable takes the place of data that is still loading, or whose request has failed.
export function unavailable(error) {
  if (!error) return h("p", { class: "dim" }, "Loading …");
  return h("p", { class: "bad" }, name(errorText(error)), isDenied(error) && !signedIn() && [" ", signInButton()]);
}

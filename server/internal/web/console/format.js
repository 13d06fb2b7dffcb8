// Formatting of numbers, times and names.
import { isDenied, signedIn } from "./api.js";
import { h } from "./dom.js";

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });
const plain = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });

export const count = (n) => (Number(n) < 10000 ? plain : compact).format(Number(n));

const precise = new Intl.NumberFormat("en", { maximumSignificantDigits: 2 });

// rate is like count, but does not round a small number to zero.
export const rate = (n) => (n < 1 ? precise.format(n) : count(n));

export const plural = (n, one, many = `${one}s`) => `${count(n)} ${Number(n) === 1 ? one : many}`;

// took formats a latency given in seconds. Zero means unknown.
export function took(seconds) {
  if (!seconds) return "–";
  const short = (n) => plain.format(n < 10 ? n : Math.round(n));
  if (seconds < 0.001) return `${short(seconds * 1e6)} µs`;
  if (seconds < 1) return `${short(seconds * 1000)} ms`;
  return seconds < 10 ? `${short(seconds)} s` : lasted(seconds);
}

// lasted formats a longer duration, rounded to seconds.
export function lasted(seconds) {
  const s = Math.round(seconds);
  const pair = (n, per, large, small) => `${Math.floor(n / per)} ${large}${n % per ? ` ${n % per} ${small}` : ""}`;
  if (s < 60) return `${s} s`;
  if (s < 3600) return pair(s, 60, "min", "s");
  if (s < 48 * 3600) return pair(Math.floor(s / 60), 60, "h", "min");
  return pair(Math.floor(s / 3600), 24, "days", "h");
}

// between formats the duration between two times in milliseconds.
export const between = (from, to) => (to > from ? took((to - from) / 1000) : "0 ms");

// seconds parses a duration from the node, such as "1.5s".
export const seconds = (duration) => (duration ? parseFloat(duration) : undefined);

// dateText is the one format of dates. Every field for a time accepts it; see timeOf.
export const dateText = (ms) => new Date(Number(ms)).toISOString().replace("T", " ").replace(/\.\d+Z$/, " UTC");

const typedTime = /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d)(:\d\d(?:\.\d+)?)?)?(?: UTC| ([+-]\d\d:\d\d))?$/;

// timeOf turns a time as the console shows it, or the beginning of one, into RFC 3339. It leaves any other text alone.
export const timeOf = (text) => text.replace(typedTime, (_, day, clock = "00:00", seconds = ":00", zone = "Z") => `${day}T${clock}${seconds}${zone}`);

// moment renders a date, with the user's local time as its tooltip.
export const moment = (ms) => h("time", { title: new Date(Number(ms)).toString() }, dateText(ms));

export const bytes = (n) => {
  const units = ["B", "kB", "MB", "GB", "TB"];
  let i = 0;
  for (n = Number(n); n >= 1000 && i < units.length - 1; i++) n /= 1000;
  return `${plain.format(n)} ${units[i]}`;
};

// Characters that are invisible or change the direction of the text.
const hidden = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}\p{Co}])/u;

// A word with more characters than this may be broken anywhere, so that it cannot widen a table.
const longWord = /([^\s/,]{25,})/u;

// breakable returns text that may also be broken after a slash or a comma, and within a long word.
const breakable = (text) => text.split(longWord).map((part, i) =>
  (i % 2 ? h("span", { class: "long" }, part) : part.split(/(?<=[/,])(?=\S)/).map((piece, j) => (j ? [h("wbr"), piece] : piece))));

// endsWithEmoji tests a single character, because Chromium misses some matches of these classes before a "$".
const endsWithEmoji = (text) => /[\p{Extended_Pictographic}\p{Emoji_Modifier}]/u.test([...text].findLast((c) => c !== "\ufe0f") ?? "");

// name renders user-supplied text. It isolates the text's direction from its surroundings, and shows
// invisible characters as code points, except for joiners within emoji.
export function name(text) {
  const parts = String(text).split(hidden);
  return h("bdi", {}, parts.map((part, i) => {
    const joins = part === "\u200d" && endsWithEmoji(parts[i - 1]);
    return i % 2 === 0 ? breakable(part) : joins ? part : h("span", { class: "hidden" }, `U+${part.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`);
  }));
}

// sentence turns a message of the node into a sentence. It leaves the case of a leading name alone.
export const sentence = (text) => text.replace(/^[a-z](?=[a-z]*[ ,:])/, (first) => first.toUpperCase()) + (/[.?!]$/.test(text) ? "" : ".");

// errorText explains why a request has failed. The node denies a request by naming the right that it needs.
export function errorText(error) {
  if (!isDenied(error)) return error.status === 0 ? `The node has not responded (${error.message}).` : error.message;
  if (!/^['"]?(read |write |operate$|any right$)/.test(error.message)) return `Access denied: ${error.message}`;
  return `You need the right “${error.message}”.${signedIn() ? "" : " Sign in first."}`;
}

// keyText is like name, but also shows the blanks at both ends of a key.
export const keyText = (key) => name(key.replace(/^ +| +$/g, (blanks) => "␣".repeat(blanks.length)));

// wordsOf splits a name such as PasswordHash or api_key into its words, in lower case.
export const wordsOf = (text) => text.replace(/(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])|[^A-Za-z]+/g, " ").toLowerCase();

// hashOf returns the address of a view, without the fields that are empty.
export const hashOf = (path, fields) => `#${path}?${new URLSearchParams(Object.entries(fields).filter(([, value]) => value))}`;

export const keyLink = (kind, key) => h("a", { href: `#/key?${new URLSearchParams({ kind, key })}` }, keyText(key));

export const listHash = (query) => `#/grains?${new URLSearchParams(query)}`;

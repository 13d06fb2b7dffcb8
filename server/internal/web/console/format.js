// Formatting of numbers, times and names.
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
  if (seconds < 0.001) return `${plain.format(seconds * 1e6)} µs`;
  if (seconds < 1) return `${plain.format(seconds * 1000)} ms`;
  return lasted(seconds);
}

// lasted formats a longer duration, rounded to seconds.
export function lasted(seconds) {
  const s = Math.round(seconds);
  if (s < 60) return `${s} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min ${s % 60} s`;
  if (s < 48 * 3600) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} days`;
}

// seconds parses a duration from the node, such as "1.5s".
export const seconds = (duration) => (duration ? parseFloat(duration) : undefined);

export const clock = (ms) => new Date(Number(ms)).toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", second: "2-digit" });

const dated = new Intl.DateTimeFormat([], { dateStyle: "medium", timeStyle: "medium" });

export const moment = (ms) => dated.format(Number(ms));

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

// name renders user-supplied text. It isolates the text's direction from its surroundings, and shows
// invisible characters as code points, except for joiners within emoji.
export function name(text) {
  const parts = String(text).split(hidden);
  return h("bdi", {}, parts.map((part, i) => {
    const joins = part === "\u200d" && /\p{Extended_Pictographic}\ufe0f?$/u.test(parts[i - 1]);
    return i % 2 === 0 ? breakable(part) : joins ? part : h("span", { class: "hidden" }, `U+${part.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`);
  }));
}

export const keyLink = (kind, key) => h("a", { href: `#/key?${new URLSearchParams({ kind, key })}` }, name(key));

export const listHash = (query) => `#/grains?${new URLSearchParams(query)}`;

export const listLink = (query, ...text) => h("a", { href: listHash(query) }, text);

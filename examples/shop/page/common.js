// This module has what both pages need.
export const event = "gala";
export const $ = (id) => document.getElementById(id);
export const euros = (cents) => (cents / 100).toLocaleString("en", { style: "currency", currency: "EUR" });
export const plural = (n, noun) => `${n} ${noun}${n === 1 ? "" : "s"}`;
export const badge = (status) => element("span", { className: `badge ${status}` }, capital(status));
export const capital = (text) => text[0].toUpperCase() + text.slice(1);
export const isDenied = (error) => error.reason === "DENIED" || error.reason === "UNAUTHENTICATED";

export function element(name, properties, ...children) {
  const e = Object.assign(document.createElement(name), properties);
  e.append(...children);
  return e;
}

export function showStatus(status) {
  $("status").className = status;
  $("status").textContent = status === "live" ? "Live" : "Reconnecting…";
}

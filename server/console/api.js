// What the page asks its node. The token stays in this tab, and is sent as a header: no other
// page's request has it.

const tokenName = "quern-token";

export const signedIn = () => sessionStorage.getItem(tokenName) !== null;

export function signIn(token) {
  if (token) sessionStorage.setItem(tokenName, token.trim());
  else sessionStorage.removeItem(tokenName);
}

// Refusal is an answer that is no success. Its message is the node's.
export class Refusal extends Error {
  constructor(message, reason, status) {
    super(message);
    this.reason = reason;
    this.status = status;
  }
}

// exact reads the JSON of a grain, so that JSON.stringify writes its numbers with all their digits. It
// refuses where the browser cannot do that.
export const exact = (text) => JSON.parse(text, (_, value, context) => {
  if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
  if (!JSON.rawJSON) throw new Refusal("This browser rounds large numbers: use quern grain instead.", "", 0);
  return JSON.rawJSON(context.source);
});

async function send(path, options = {}, parse = JSON.parse) {
  const headers = { ...options.headers };
  if (signedIn()) headers.Authorization = `Bearer ${sessionStorage.getItem(tokenName)}`;
  const response = await fetch(path, { ...options, headers, signal: AbortSignal.timeout(15000) });
  const text = await response.text();
  if (response.ok) return parse(text);
  let message = text.trim() || `the node answered with the status ${response.status}`;
  try {
    message = JSON.parse(text).message ?? message;
  } catch {
    // it is plain text
  }
  throw new Refusal(message, response.headers.get("Quern-Reason") ?? "", response.status);
}

export const activity = () => send("activity");

const post = (path, request, headers) =>
  send(path, { method: "POST", headers: { "Content-Type": "application/json", ...headers }, body: JSON.stringify(request) }, exact);

// call calls a method of the protocol, such as KeyService/List.
export const call = (method, request) => post(`../quern.v1.${method}`, request);

// grain calls a method of a grain of a program's kind.
export const grain = (kind, method, key, request, headers) =>
  post(`../${encodeURIComponent(kind)}/${encodeURIComponent(method)}?${new URLSearchParams({ key })}`, request, headers);

const passing = ["OVERLOADED", "MOVING", "NOT_OWNER", "STOPPING", "STORE_UNAVAILABLE", "OUTCOME_UNKNOWN"];

// once makes a change, and repeats it where its answer was lost: with the same idempotency key it
// counts once.
async function once(change) {
  const id = `console-${Array.from(crypto.getRandomValues(new Uint8Array(16)), (b) => b.toString(16).padStart(2, "0")).join("")}`;
  for (let attempt = 1; ; attempt++) {
    try {
      return await change(id);
    } catch (error) {
      const repeats = error instanceof Refusal ? passing.includes(error.reason) : true;
      if (!repeats || attempt === 4) throw error;
      await new Promise((resolve) => setTimeout(resolve, 300 * attempt));
    }
  }
}

export const change = (method, request) => once((idempotencyKey) => call(method, { ...request, idempotencyKey }));

export const changeGrain = (kind, method, key, request) =>
  once((id) => grain(kind, method, key, request, { "Idempotency-Key": id }));

// The requests that the console sends to its node. The token is kept in this tab and sent as a
// header, so a request from another page cannot carry it.

const tokenName = "quern-token";

export const signedIn = () => sessionStorage.getItem(tokenName) !== null;

export function signIn(token) {
  if (token) sessionStorage.setItem(tokenName, token.trim());
  else sessionStorage.removeItem(tokenName);
}

// Refusal is an error response. Its message comes from the node.
export class Refusal extends Error {
  constructor(message, reason, status) {
    super(message);
    this.reason = reason;
    this.status = status;
  }
}

// exact parses a grain's JSON so that JSON.stringify preserves every digit of large numbers. It
// throws if the browser cannot do that.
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
  let message = text.trim() || `the node responded with status ${response.status}`;
  try {
    message = JSON.parse(text).message ?? message;
  } catch {
    // The response is plain text.
  }
  throw new Refusal(message, response.headers.get("Quern-Reason") ?? "", response.status);
}

export const activity = () => send("activity");

const post = (path, request, headers) =>
  send(path, { method: "POST", headers: { "Content-Type": "application/json", ...headers }, body: JSON.stringify(request) }, exact);

// call calls an API method, such as KeyService/List.
export const call = (method, request) => post(`../quern.v1.${method}`, request);

// grain calls a method of a grain of a user-defined kind.
export const grain = (kind, method, key, request, headers) =>
  post(`../${encodeURIComponent(kind)}/${encodeURIComponent(method)}?${new URLSearchParams({ key })}`, request, headers);

const transient = ["OVERLOADED", "MOVING", "NOT_OWNER", "STOPPING", "STORE_UNAVAILABLE", "OUTCOME_UNKNOWN"];

// once sends a write and retries it after a lost response or a transient failure. All attempts have
// the same idempotency key, so the write is applied only once.
async function once(change) {
  const id = `console-${Array.from(crypto.getRandomValues(new Uint8Array(16)), (b) => b.toString(16).padStart(2, "0")).join("")}`;
  for (let attempt = 1; ; attempt++) {
    try {
      return await change(id);
    } catch (error) {
      const retryable = error instanceof Refusal ? transient.includes(error.reason) : true;
      if (!retryable || attempt === 4) throw error;
      await new Promise((resolve) => setTimeout(resolve, 300 * attempt));
    }
  }
}

export const change = (method, request) => once((idempotencyKey) => call(method, { ...request, idempotencyKey }));

export const changeGrain = (kind, method, key, request) =>
  once((id) => grain(kind, method, key, request, { "Idempotency-Key": id }));

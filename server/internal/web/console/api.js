// The requests that the console sends to its node. The token is kept in this tab and sent as a
// header, so a request from another page cannot carry it.
import { QuernError, connect } from "../quern.js";

const tokenName = "quern-token";

export const signedIn = () => sessionStorage.getItem(tokenName) !== null;

export function signIn(token) {
  if (token) sessionStorage.setItem(tokenName, token.trim());
  else sessionStorage.removeItem(tokenName);
}

// answered reports whether an error is the node's response, as opposed to a lost connection.
export const answered = (error) => error instanceof QuernError && error.status !== 0;

export const isDenied = (error) => answered(error) && error.reason !== "REFUSED" && [401, 403].includes(error.status);

// wasDenied is true once the node has denied a request, which shows that it has a login.
export let wasDenied = false;

function fail(error) {
  wasDenied ||= isDenied(error);
  throw error;
}

// exact parses a grain's JSON so that JSON.stringify preserves every digit of large numbers. It
// throws if the browser cannot do that.
export const exact = (text) => JSON.parse(text, (_, value, context) => {
  if (typeof value !== "number" || Math.abs(value) <= Number.MAX_SAFE_INTEGER) return value;
  if (!JSON.rawJSON) throw new QuernError({ message: "This browser rounds large numbers: use quern grain instead." }, 400);
  return JSON.rawJSON(context.source);
});

const headers = () => (signedIn() ? { Authorization: `Bearer ${sessionStorage.getItem(tokenName)}` } : {});

const timeout = 15000;

const node = (patience = timeout) => connect(undefined, { headers: headers(), parse: exact, timeout: patience });

export async function activity() {
  const response = await fetch("activity", { headers: headers(), signal: AbortSignal.timeout(timeout) });
  if (!response.ok) fail(new QuernError({ message: (await response.text()).trim() }, response.status));
  return response.json();
}

// call calls an API method, such as KeyService/List, which must be safe to repeat. patience replaces the timeout.
export const call = (method, request, patience) => node(patience).post(`./quern.v1.${method}`, request).catch(fail);

// query is like call for a request that the user waits for and can cancel. It has no timeout and is not repeated, so
// a long request can finish, and the user learns at once if an index is not ready.
export async function query(method, request, signal) {
  const response = await fetch(`../quern.v1.${method}`, {
    method: "POST", headers: { ...headers(), "Content-Type": "application/json" }, body: JSON.stringify(request), signal,
  });
  const text = await response.text();
  if (response.ok) return JSON.parse(text);
  const isNode = response.headers.get("Content-Type")?.startsWith("application/json"); // a proxy may have responded
  return fail(new QuernError({ message: `the response has the status ${response.status}`, ...(isNode && JSON.parse(text)) }, response.status));
}

// change calls a write method of a built-in kind, which takes its idempotency key in the request.
export const change = (method, request, idempotencyKey) => node().post(`./quern.v1.${method}`, { ...request, idempotencyKey }).catch(fail);

// grain calls a method of a grain of a user-defined kind.
export const grain = (kind, method, key, request, idempotencyKey) => node().call(`/${kind}/${method}`, key, request, { idempotencyKey }).catch(fail);
